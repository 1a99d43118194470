"""The rules of one queue, from its arguments and from the policies that match it.

The rooms that act on a queue read `queue.rules` and nothing else, so that none of them knows where
a value came from. A queue whose policy changes gets a new `Rules`.

Where an argument and a policy both limit a number, the smaller one holds; of anything else that
both give, the argument's. The overflow of a quorum queue is the exception: there the policy wins.

Source: RabbitMQ's `rabbit_amqqueue:declare_args`, `rabbit_policy`, `rabbit_queue_type_util`.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.exchanges.base import Table
from amqbroker.queues.arguments import GROUP_LIMIT, QUORUM, queue_type
from amqbroker.queues.backoff import read_backoff
from amqbroker.queues.policies import Policy, effective_definition

NO_LIMIT: Final = -1
# Where messages wait between attempts and can go to a dead-letter exchange, the attempts end.
ATTEMPTS_MAX: Final = 20

DROP_HEAD: Final = 0
REJECT_PUBLISH: Final = 1
REJECT_PUBLISH_DLX: Final = 2

# The argument that names the header of deduplication, and that header without it.
DEDUPLICATION_HEADER: Final = "x-deduplication-header"
CACHE_TTL_MS: Final = 300_000
CACHE_SIZE: Final = 1_000_000

_OVERFLOWS: Final = {
    "drop-head": DROP_HEAD,
    "reject-publish": REJECT_PUBLISH,
    "reject-publish-dlx": REJECT_PUBLISH_DLX,
}


@final
class Rules:
    """The rules of one queue. Numbers are NO_LIMIT where there is none; times are milliseconds.

    `deduplication_header` lists the headers with the id of a message. The queue drops a message
    whose id it accepted less than `cache_ttl_ms` ago. It remembers `cache_size` ids at most.

    `dead_letter_exchange` is None for a queue that has none; the empty name is the default
    exchange. `dead_letter_key` is None where dead letters keep their own routing keys.
    `at_most_once` says that they are dropped where a queue refuses them. `counts_deliveries` says
    that consumers are told how often a message came back. `policy` and `operator_policy` are those
    that hold, for whoever lists them. `backoff` is None where returned messages do not wait.
    `group_header` is empty for a queue without message groups.
    """

    __slots__ = (
        "at_most_once",
        "backoff",
        "cache_size",
        "cache_ttl_ms",
        "consumer_timeout_ms",
        "counts_deliveries",
        "dead_letter_exchange",
        "dead_letter_key",
        "deduplication_header",
        "delivery_limit",
        "expires_ms",
        "group_header",
        "group_limit",
        "max_length",
        "max_length_bytes",
        "max_priority",
        "message_ttl_ms",
        "operator_policy",
        "overflow",
        "policy",
    )

    def __init__(
        self, arguments: Table, policy: Policy | None = None, operator_policy: Policy | None = None
    ) -> None:
        """The rules of these arguments, which were checked when the queue was declared, under these
        policies."""
        self.policy = policy
        self.operator_policy = operator_policy
        definition = effective_definition(policy, operator_policy)
        self.expires_ms: i64 = _smaller(arguments, definition, "expires")
        self.message_ttl_ms: i64 = _smaller(arguments, definition, "message-ttl")
        self.max_length: i64 = _smaller(arguments, definition, "max-length")
        self.max_length_bytes: i64 = _smaller(arguments, definition, "max-length-bytes")
        # No policy can change the shape of a queue.
        self.max_priority: i64 = _number(arguments.get("x-max-priority"))
        self.delivery_limit: i64 = _smaller(arguments, definition, "delivery-limit")
        self.consumer_timeout_ms: i64 = _smaller(arguments, definition, "consumer-timeout")
        is_quorum = queue_type(arguments) == QUORUM
        policy_wins = is_quorum and "overflow" in definition
        overflow = _text({} if policy_wins else arguments, definition, "overflow")
        self.overflow: i64 = DROP_HEAD if overflow is None else _OVERFLOWS.get(overflow, DROP_HEAD)
        if self.overflow == REJECT_PUBLISH_DLX and is_quorum:
            # Accepted of quorum queues, which do not know it, as RabbitMQ does.
            self.overflow = DROP_HEAD
        header = arguments.get("x-group-header")
        self.group_header = header if isinstance(header, str) else ""
        # Without the argument the limit is 1, which a policy must not raise either.
        is_raised = GROUP_LIMIT in arguments
        self.group_limit: i64 = (
            max(_smaller(arguments, definition, "group-limit"), 1) if is_raised else 1
        )
        if self.group_header and self.overflow == DROP_HEAD:
            # Whatever a policy says: a gap would break the order of a group.
            self.overflow = REJECT_PUBLISH
        self.dead_letter_exchange = _text(arguments, definition, "dead-letter-exchange")
        self.dead_letter_key = _text(arguments, definition, "dead-letter-routing-key")
        strategy = _text(arguments, definition, "dead-letter-strategy")
        self.at_most_once = strategy == "at-most-once"
        self.backoff = read_backoff(arguments, definition)
        has_limit = "x-delivery-limit" in arguments or "delivery-limit" in definition
        if self.backoff is not None and self.dead_letter_exchange is not None and not has_limit:
            self.delivery_limit = ATTEMPTS_MAX
        self.counts_deliveries = (
            is_quorum or self.delivery_limit != NO_LIMIT or self.backoff is not None
        )
        wanted = arguments.get("x-message-deduplication", definition.get("message-deduplication"))
        header = arguments.get(DEDUPLICATION_HEADER, DEDUPLICATION_HEADER)
        names = [str(name) for name in header] if isinstance(header, list) else [str(header)]
        self.deduplication_header = names if wanted is True else None
        self.cache_ttl_ms: i64 = _or(_smaller(arguments, definition, "cache-ttl"), CACHE_TTL_MS)
        self.cache_size: i64 = _or(_smaller(arguments, definition, "cache-size"), CACHE_SIZE)

    def limit_messages(self) -> bool:
        """Whether the queue must look at each message: it may expire or be too much, it is in a
        group, or it may have come before."""
        return (
            self.deduplication_header is not None
            or self.group_header != ""
            or self.message_ttl_ms != NO_LIMIT
            or self.max_length != NO_LIMIT
            or self.max_length_bytes != NO_LIMIT
        )


def _or(value: int, default: int) -> int:
    return default if value == NO_LIMIT else value


def _number(value: object) -> int:
    return value if isinstance(value, int) and not isinstance(value, bool) else NO_LIMIT


def _smaller(arguments: Table, definition: Table, name: str) -> int:
    """The smaller one of two limits; NO_LIMIT if there is none."""
    declared = _number(arguments.get(f"x-{name}"))
    set_by_policy = _number(definition.get(name))
    if declared < 0 or set_by_policy < 0:
        return max(declared, set_by_policy)
    return min(declared, set_by_policy)


def _text(arguments: Table, definition: Table, name: str) -> str | None:
    """The value of the argument, or else of the policy."""
    value = arguments.get(f"x-{name}")
    if not isinstance(value, str):
        value = definition.get(name)
    return value if isinstance(value, str) else None
