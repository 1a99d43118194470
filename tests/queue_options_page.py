"""Generate docs/QUEUE_OPTIONS.md from amqbroker/queue_options.py.

Run `python -m tests.queue_options_page` after changing the table.
"""

from __future__ import annotations

from pathlib import Path

from amqbroker import queue_options as table
from amqbroker.queue_options import Option

PAGE = Path(__file__).parents[1] / "docs" / "QUEUE_OPTIONS.md"

INTRODUCTION = """\
<!-- Do not edit: `python -m tests.queue_options_page` generates it from queue_options.py. -->

# Queue arguments and policy keys

An application sets **arguments** when it declares a queue. An administrator sets **policies** and
**operator policies**, which match queues by name and can change at any time. Most options exist in
both forms: `x-max-length` is the argument and `max-length` the policy key.

```python
channel.queue_declare("orders", durable=True, arguments={"x-max-length": 10_000})
```

```
amqbroker ctl set_policy limits '^orders$' '{"max-length": 5000}'
```

A declaration with an invalid value, or with an argument that belongs to another queue type, fails
with 406. Unknown arguments are stored and ignored; unknown policy keys are rejected. `amqbroker ctl
change_queue` changes the arguments of an existing queue.

In the tables, **origin** says whether RabbitMQ has the option or whether it is an extension of
amqbroker. Options apply to both classic and quorum queues unless a queue type is named in
parentheses. If a policy contains a key that is limited to one queue type, the whole policy is
ignored for queues of other types. Durations in arguments are limited to ten years; durations in
policies have no such limit.

## How the three sources combine

1. At most one policy and one operator policy apply to a queue. If several policies of the same
   kind match, the policy with the highest priority applies, and ties are broken by name.
2. The policy and the operator policy are merged. If both set a key, the column
   **policy vs. operator policy** says which value applies.
   A dash means that operator policies do not accept the key.
3. The merged policy is combined with the queue's arguments. If both set an option, the column
   **argument vs. policy** says which value applies.

Where the smaller value applies, -1 (unlimited) counts as the largest value. For example, a
queue with `x-max-length` 10000, a policy with `max-length` 5000 and an operator policy with
`max-length` 8000 holds at most 5000 messages.

Streams are an exception: a policy or an operator policy overrides their `x-max-length-bytes`,
even with a larger value.
"""
HEADER = (
    "| argument | policy key | values | description | argument vs. policy "
    "| policy vs. operator policy | origin |\n|---|---|---|---|---|---|---|"
)
NOTES = {
    table.REPLICATION: "These options have an effect only in a [cluster](CLUSTER.md).",
    table.IGNORED: "These options are validated and stored so that RabbitMQ's applications and "
    "definitions work unchanged.",
}
WINNERS = {
    table.SMALLER: "smaller value wins",
    table.LARGER: "larger value wins",
    table.ARGUMENT: "argument wins",
    table.POLICY: "policy wins",
    table.POLICY_IF_QUORUM: "argument wins (classic), policy wins (quorum)",
    table.OPERATOR: "operator policy wins",
}
ORIGINS = {table.RABBITMQ: "RabbitMQ", table.AMQBROKER: "amqbroker"}
NONE = "\N{EN DASH}"


def render() -> str:
    """Return the Markdown source of the page."""
    parts = [INTRODUCTION.rstrip()]
    for section in table.SECTIONS:
        parts.append(f"## {section}")
        if section in NOTES:
            parts.append(NOTES[section])
        rows = [_row(option) for option in table.OPTIONS.values() if option.section == section]
        parts.append("\n".join([HEADER, *rows]))
    return "\n\n".join(parts) + "\n"


def _row(option: Option) -> str:
    is_argument, is_key = bool(option.argument_types), bool(option.policy_noun)
    description = option.help_text
    if not option.changeable:
        description += " `change_queue` cannot change this argument."
    if not option.is_compared_on_redeclare:
        description += " Redeclaring the queue with a different value is not an error."
    has_conflicts = is_argument and is_key and option.effect != table.NEVER
    cells = [
        _name(f"x-{option.name}", option.argument_types) if is_argument else NONE,
        _name(option.name, option.policy_types) if is_key else NONE,
        _values(option.values),
        description,
        WINNERS[option.merge_rule] if has_conflicts else NONE,
        _operator_winner(option),
        ORIGINS[option.origin],
    ]
    return f"| {' | '.join(cells)} |"


def _name(name: str, queue_types: tuple[str, ...]) -> str:
    suffix = "" if queue_types == table.QUEUE_TYPES else f" ({', '.join(queue_types)})"
    return f"`{name}`{suffix}"


def _values(values: table.AllowedValues) -> str:
    if values.choices:
        return ", ".join(f"`{choice}`" for choice in values.choices)
    if values.accepts_list:
        return f"{values.kind} or list of strings"
    if values.kind != table.INTEGER:
        return values.kind
    if values.maximum is None:
        return f"{values.minimum} or more"
    if values.maximum == table.TIME_MS_MAX:
        return f"{values.minimum} ms to 10 years"
    return f"{values.minimum} to {values.maximum}"


def _operator_winner(option: Option) -> str:
    if option.operator_merge_rule == table.SAFER:
        return f"`{option.values.choices[-1]}` wins"
    return WINNERS[option.operator_merge_rule] if option.operator_merge_rule else NONE


if __name__ == "__main__":
    PAGE.write_text(render(), "utf-8")
