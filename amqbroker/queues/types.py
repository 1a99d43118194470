"""Queue types, and the registry that resolves `x-queue-type`.

Code that depends on a queue's type reads an attribute of `queue.type` and never compares names. The
type is resolved when a queue is declared, recovered or changed. The per-message path reads only
flags derived from it, such as `Line.stores_transient`.

To add a type, instantiate or subclass `QueueType` in its own package, and `register` it before the
broker recovers its queues. queue_options.py lists the options of each type by its name.

Source: RabbitMQ's `rabbit_queue_type`, `rabbit_classic_queue` and `rabbit_quorum_queue`.
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import mypyc_attr

from amqbroker import queue_options
from amqbroker.exchanges.base import Table
from amqbroker.queue_options import ARGUMENTS, POLICY_KEYS
from amqbroker.queues.state_names import SCHEDULED

if TYPE_CHECKING:
    from amqbroker.queues.consumers import Consumer
    from amqbroker.queues.context import QueueContext
    from amqbroker.queues.queue import Queue

# The default number of replicas of a quorum queue.
QUORUM_REPLICAS: Final = 3

# Strategies for choosing a queue's first leader. The strings are values of `queue-master-locator`.
CLIENT_LOCAL: Final = "client-local"
FEWEST_LEADERS: Final = "min-masters"
RANDOM: Final = "random"


@mypyc_attr(allow_interpreted_subclasses=True)
class QueueType:
    """The properties and behaviour that differ between types of queue."""

    def __init__(
        self,
        name: str,
        *,
        policy_target: str,
        arguments: tuple[str, ...],
        policy_keys: tuple[str, ...],
        consumer_arguments: tuple[str, ...],
        is_permanent: bool = False,
        is_convertible: bool = False,
        stores_transient: bool = False,
        counts_deliveries: bool = False,
        delivers_after_commit: bool = False,
        obeys_delivery_time: bool = False,
        retains_messages: bool = False,
        has_offsets: bool = False,
        has_independent_consumers: bool = False,
        orders_removals: bool = False,
        supports_reject_publish_dlx: bool = False,
        prefers_policy: bool = False,
        has_members: bool = False,
    ) -> None:
        # The value of `x-queue-type`.
        self.name = name
        # The `apply-to` value of a policy that selects only this type.
        self.policy_target = policy_target
        # The accepted queue arguments, in the order in which a redeclaration compares them.
        self.arguments = arguments
        # The supported policy keys. A policy that has a known key outside this set does not match
        # queues of this type.
        self.policy_keys = frozenset(policy_keys)
        self.consumer_arguments = consumer_arguments
        # Whether queues must be durable, client-named, non-exclusive and not auto-delete.
        self.is_permanent = is_permanent
        # Whether `change_queue` can convert a queue to or from this type. Both types must allow it.
        self.is_convertible = is_convertible
        # Whether transient messages are written to disk like persistent ones.
        self.stores_transient = stores_transient
        # Whether redeliveries carry `x-delivery-count` even without a delivery limit.
        self.counts_deliveries = counts_deliveries
        # Whether a replicated queue delivers a message only once its in-sync replicas have stored
        # it.
        self.delivers_after_commit = delivers_after_commit
        # Whether the header `x-opt-delivery-time` schedules a message (waiting/schedule.py).
        self.obeys_delivery_time = obeys_delivery_time
        # Whether consumed messages stay in the queue. Its size limit is then a retention limit,
        # which a policy may also raise.
        self.retains_messages = retains_messages
        # Whether messages have offsets, by which clients choose where to read.
        self.has_offsets = has_offsets
        # Whether each consumer reads all messages from its own position. A delivery then takes
        # nothing from other consumers, so it need not be claimed after a failover.
        self.has_independent_consumers = has_independent_consumers
        # Whether a mirror must apply removals and new messages in the leader's order, because a new
        # message may reuse the offset of a removed one.
        self.orders_removals = orders_removals
        # If False, the overflow mode `reject-publish-dlx` behaves like `drop-head`.
        self.supports_reject_publish_dlx = supports_reject_publish_dlx
        # Whether a policy overrides the argument for options with the merge rule POLICY_IF_QUORUM.
        self.prefers_policy = prefers_policy
        # Whether listings show the replicas as a leader and members, instead of a master and
        # mirrors.
        self.has_members = has_members

    def create_queue(
        self,
        context: QueueContext,
        queue_id: int,
        name: str,
        durable: bool,
        auto_delete: bool,
        owner: int,
        arguments: Table,
    ) -> Queue:
        """Create the `Queue` object for a queue that is declared, recovered or received from
        another node.

        A queue type that needs extra per-queue state overrides this method to attach that state.
        """
        # Imported here because queue.py depends on this module.
        from amqbroker.queues.queue import Queue

        return Queue(context, queue_id, name, durable, auto_delete, owner, arguments)

    def check_arguments(self, resource: str, arguments: Table) -> None:
        """Raise 406 for arguments that break a rule which queue_options.py cannot express."""

    def invalid_property(self, durable: bool, exclusive: bool, auto_delete: bool) -> str:
        """Return RabbitMQ's name for the first flag that this type forbids, or an empty string."""
        if not self.is_permanent:
            return ""
        if auto_delete:
            return "auto-delete"
        if exclusive:
            return "exclusive-owner"
        return "" if durable else "non-durable"

    def replica_count(self, arguments: Table, definition: Table) -> int | None:
        """Return a queue's number of replicas, given its effective policy, or None to let `ha-mode`
        and `cluster.copies` decide."""
        return None

    def leader_strategy(self, arguments: Table, definition: Table) -> str:
        """Return the strategy that chooses a queue's first leader, given its effective policy."""
        for value in (
            arguments.get("x-queue-master-locator"),
            definition.get("queue-master-locator"),
        ):
            if value in (CLIENT_LOCAL, FEWEST_LEADERS, RANDOM):
                return str(value)
        return _leader_locator(arguments, definition)

    def paged_out_count(self, queue: Queue) -> int:
        """Return the number of ready messages that are paged out."""
        count = 0
        for line in queue.lines():
            count += int(line.ready.on_disk_count)
        # The ready lists may also have scheduled messages.
        return (
            count if queue.waiting_in(SCHEDULED) is None else min(count, int(queue.ready_count()))
        )

    def message_memory(self, queue: Queue) -> int:
        """Return the memory used by the ready messages, in bytes."""
        size = 0
        for line in queue.lines():
            size += int(line.ready.head_memory_bytes() + line.ready.tail_cost())
        return size

    def body_bytes_in_memory(self, queue: Queue) -> int:
        """Return the total body size of the ready messages that are in memory."""
        size = 0
        for line in queue.lines():
            size += int(line.ready.body_bytes)
        return size

    def is_active(self, consumer: Consumer) -> bool:
        """Return whether a consumer is active, rather than a standby for another consumer."""
        consumers = consumer.queue.consumers
        return not consumers.is_single_active or consumers.active_consumer is consumer


@final
class _QuorumType(QueueType):
    @override
    def replica_count(self, arguments: Table, definition: Table) -> int | None:
        size = arguments.get("x-quorum-initial-group-size")
        return size if isinstance(size, int) and size > 0 else QUORUM_REPLICAS

    @override
    def leader_strategy(self, arguments: Table, definition: Table) -> str:
        return _leader_locator(arguments, definition)


def _leader_locator(arguments: Table, definition: Table) -> str:
    value = definition.get("queue-leader-locator", arguments.get("x-queue-leader-locator"))
    # Every other value is `balanced` or an older name for it.
    return CLIENT_LOCAL if value in (None, CLIENT_LOCAL) else FEWEST_LEADERS


def arguments_for(queue_type: str) -> tuple[str, ...]:
    """Return the names of the arguments that a queue type accepts, in validation order."""
    return tuple([key for key, option in ARGUMENTS.items() if queue_type in option.argument_types])


def policy_keys_for(queue_type: str) -> tuple[str, ...]:
    """Return the policy keys that a queue type supports."""
    return tuple([key for key, option in POLICY_KEYS.items() if queue_type in option.policy_types])


# On redeclaration of a quorum queue, RabbitMQ compares these arguments first, in this order, and
# reports the first difference. Other arguments follow in the order of queue_options.py.
_QUORUM_COMPARISON_ORDER: Final = (
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-in-memory-length",
    "x-max-in-memory-bytes",
    "x-overflow",
    "x-single-active-consumer",
    "x-queue-type",
    "x-quorum-initial-group-size",
    "x-delivery-limit",
    "x-message-ttl",
)

CLASSIC_TYPE: Final = QueueType(
    queue_options.CLASSIC,
    policy_target="classic_queues",
    arguments=arguments_for(queue_options.CLASSIC),
    policy_keys=policy_keys_for(queue_options.CLASSIC),
    consumer_arguments=("x-cancel-on-ha-failover", "x-credit", "x-priority"),
    is_convertible=True,
    supports_reject_publish_dlx=True,
)
QUORUM_TYPE: Final[QueueType] = _QuorumType(
    queue_options.QUORUM,
    policy_target="quorum_queues",
    arguments=tuple(
        dict.fromkeys([*_QUORUM_COMPARISON_ORDER, *arguments_for(queue_options.QUORUM)])
    ),
    policy_keys=policy_keys_for(queue_options.QUORUM),
    consumer_arguments=("x-credit", "x-priority"),
    is_permanent=True,
    is_convertible=True,
    stores_transient=True,
    counts_deliveries=True,
    delivers_after_commit=True,
    obeys_delivery_time=True,
    prefers_policy=True,
    has_members=True,
)

# The registered types by name.
TYPES: Final[dict[str, QueueType]] = {
    CLASSIC_TYPE.name: CLASSIC_TYPE,
    QUORUM_TYPE.name: QUORUM_TYPE,
}


def register(queue_type: QueueType) -> None:
    """Make a type available to declarations. Raise ValueError if its name is taken."""
    if queue_type.name in TYPES:
        raise ValueError(f"the queue type '{queue_type.name}' is already registered")
    TYPES[queue_type.name] = queue_type


def is_registered(name: object) -> bool:
    """Return whether an unvalidated value is the name of a queue type."""
    return isinstance(name, str) and name in TYPES


def type_named(name: object) -> QueueType:
    """Return the type with this name. A missing or unknown name selects the classic type, so input
    must be validated first."""
    return TYPES.get(name, CLASSIC_TYPE) if isinstance(name, str) else CLASSIC_TYPE


def type_of(arguments: Table) -> QueueType:
    """Return the type that a queue's validated arguments select."""
    return type_named(arguments.get("x-queue-type"))
