"""The reference of queue arguments and policy keys."""

from amqbroker import queue_options
from amqbroker import queue_options as table
from amqbroker.queue_options import Option

INTRODUCTION = """\
# Queue arguments and policy keys

An application sets **arguments** when it declares a queue. An administrator sets **policies** and
**operator policies**, which match queues by name and can change at any time. Most options exist in
both forms: `x-max-length` is the argument and `max-length` the policy key.

```python
channel.queue_declare("shipments", durable=True, arguments={"x-max-length": 10_000})
```

```
amqbroker ctl set_policy limits '^shipments$' '{"max-length": 5000}'
```

A declaration fails with `PRECONDITION_FAILED` (406) if an argument has an invalid value or belongs
to another queue type. Unknown arguments are stored and ignored; unknown policy keys are rejected.
`amqbroker ctl change_queue` changes the arguments of an existing queue.

In the tables, the column **origin** says whether an option comes from RabbitMQ or is an amqbroker
extension. A queue option applies to the queue types in parentheses after its name, or to classic
and quorum queues if no type is listed. If a policy contains a key that does not apply to a queue's
type, that queue ignores the whole policy, as in RabbitMQ. `set_policy` and "Needs attention" name
such queues and the keys that they lose. Durations in arguments are limited to ten years;
durations in policies have no such limit.

## How the three sources combine

1. At most one policy and one operator policy apply to a queue. If several policies (or several
   operator policies) match, the one with the highest priority applies. If the priorities are equal,
   the one whose name sorts first applies.
2. The policy and the operator policy are merged. If both set a key, the column
   [policy vs. operator policy](#precedence-and-origin) says which value applies.
   A dash in that column means that operator policies do not accept the key.
3. The merged policy is combined with the queue's arguments. If both set an option, the column
   [argument vs. policy](#precedence-and-origin) says which value applies.

For example, suppose that a queue's `x-max-length` is 10000, its policy sets `max-length` to 5000,
and its operator policy sets `max-length` to 8000. The smallest value wins, so the queue holds at
most 5000 messages. When values are compared, -1 (unlimited) counts as the largest value.
"""
HEADER = "| argument | policy key | values | description |\n|---|---|---|---|"
PRECEDENCE_HEADER = (
    "| option | argument vs. policy | policy vs. operator policy | origin |\n|---|---|---|---|"
)
NOTES = {
    table.EXCHANGES: "This policy key applies to exchanges, not to queues.",
    table.REPLICATION: "These options have an effect only in a [cluster](../CLUSTER.md).",
    table.IGNORED: "These options are validated and stored so that applications and definitions "
    "written for RabbitMQ work unchanged.",
}
WINNERS = {
    table.Merge.SMALLER: "smaller value wins",
    table.Merge.SLOWER: "slower rate wins",
    table.Merge.LARGER: "larger value wins",
    table.Merge.ARGUMENT: "argument wins",
    table.Merge.POLICY: "policy wins",
    table.Merge.POLICY_IF_QUORUM: "argument wins (classic), policy wins (quorum)",
    table.Merge.OPERATOR: "operator policy wins",
}
ORIGINS = {table.Origin.RABBITMQ: "RabbitMQ", table.Origin.AMQBROKER: "amqbroker"}
NONE = "\N{EN DASH}"


def render():
    yield INTRODUCTION
    for section in table.SECTIONS:
        yield f"## {section}"
        yield NOTES.get(section, "")
        rows = [_row(option) for option in table.OPTIONS.values() if option.section == section]
        yield "\n".join([HEADER, *rows])
    yield "## Precedence and origin"
    yield "\n".join([PRECEDENCE_HEADER, *map(_precedence_row, table.OPTIONS.values())])


def _row(option: Option) -> str:
    is_argument, is_key = bool(option.argument_types), bool(option.policy_noun)
    description = option.help_text
    if not option.changeable:
        description += " `change_queue` cannot change this argument."
    if not option.is_compared_on_redeclare:
        description += " Redeclaring the queue with a different value is not an error."
    cells = [
        _name(f"x-{option.name}", option.argument_types) if is_argument else NONE,
        _policy_key(option) if is_key else NONE,
        _values(option.values),
        description,
    ]
    return f"| {' | '.join(cells)} |"


def _precedence_row(option: Option) -> str:
    has_conflicts = (
        option.argument_types and option.policy_noun and option.effect != table.Effect.NEVER
    )
    cells = [
        f"`{option.name}`",
        _argument_winner(option) if has_conflicts else NONE,
        _operator_winner(option),
        ORIGINS[option.origin],
    ]
    return f"| {' | '.join(cells)} |"


def _name(name: str, queue_types: tuple[str, ...]) -> str:
    suffix = "" if queue_types == table.QUEUE_TYPES else f" ({', '.join(queue_types)})"
    return f"`{name}`{suffix}"


def _policy_key(option: Option) -> str:
    if option.section == table.EXCHANGES:
        return f"`{option.name}`"
    return _name(option.name, option.policy_types)


def _values(values: queue_options.AllowedValues) -> str:
    if values.choices:
        return ", ".join(f"`{choice}`" for choice in values.choices)
    if values.accepts_list:
        return f"{values.kind} or list of strings"
    if values.kind != queue_options.ValueKind.INTEGER:
        return values.kind
    if values.maximum is None:
        return f"{values.minimum} or more"
    if values.maximum == queue_options.TIME_MS_MAX:
        return f"{values.minimum} ms to 10 years"
    return f"{values.minimum} to {values.maximum}"


def _argument_winner(option: Option) -> str:
    winner = WINNERS[option.merge_rule]
    # `policies.effective_value` makes this exception for streams.
    if option.name == "max-length-bytes":
        return f"{winner} (classic, quorum), {WINNERS[table.Merge.POLICY]} (stream)"
    return winner


def _operator_winner(option: Option) -> str:
    if option.operator_merge_rule == table.Merge.SAFER:
        return f"`{option.values.choices[-1]}` wins"
    return WINNERS[option.operator_merge_rule] if option.operator_merge_rule else NONE
