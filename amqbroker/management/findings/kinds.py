"""The kinds of findings, their severities and their columns. The CLI imports this module."""

from typing import Final

from amqbroker.queues.statistics.reasons import GIVEN_UP

# The columns of `list_findings`. `count` is a number of messages, except that for BEHIND it is a
# number of queues. `growth` is in messages per second. Each kind of queue finding also gets a
# summary row with an empty name, whose `count` is the number of affected queues.
COLUMNS: Final = (
    *("kind", "vhost", "name", "count", "growth", "oldest_message_s", "reason", "connection"),
    "client",
)
# The columns that the argument `extended` adds, with their defaults. `grouped` is the number of
# temporary objects for which a note stands, and `name` is then one of them.
EXTENSIONS: Final = {"user": "", "object": "", "advice": "", "is_note": False, "grouped": 0}
# The maximum number of queues that are listed for each kind of finding.
LISTED_QUEUES_MAX: Final = 10
# Placeholders for the columns after `count`, for findings that have no such details.
NO_DETAILS: Final = (0.0, 0.0, "", "", "")

# A non-empty queue has at most one of the first six kinds.
UNCONSUMED: Final = "unconsumed"  # The queue has no consumers.
IDLE: Final = "idle"  # The queue is paused, or its consumers have stalled.
BLOCKED: Final = "blocked"  # A message has been blocked for a minute, or all groups are stalled.
GROWING: Final = "growing"  # Messages arrive faster than they are consumed.
SLOW: Final = "slow"  # Messages wait long, although the backlog is not growing.
THROTTLED: Final = "throttled"  # A rate limit keeps messages waiting, but not for long.
UNACKNOWLEDGED: Final = "unacknowledged"  # A consumer has held a message for a long time.
FAILING: Final = "failing"  # Most messages fail. `count` is the number of failures.
DROPPING: Final = "dropping"  # `count` failed messages were dropped, although others succeed.
POISON: Final = "poison"  # One message keeps returning, and has failed `count` times.
RECENT_DEAD_LETTERS: Final = "dying"  # Messages were dead-lettered in the last hour.
NAME_BEYOND_END: Final = "name_beyond_end"  # A stream's consumer name skips `count` new messages.
HELD_DEAD_LETTERS: Final = "held_dead_letters"  # Dead letters wait for a route or for room.
IGNORED_POLICY: Final = "ignored_policy"  # One unsupported key costs the queue a whole policy.
UNREPLICATED: Final = "unreplicated"  # A durable queue in a cluster has no mirrors.
TOO_FEW_REPLICAS: Final = "too_few_replicas"  # A queue refuses publishes for lack of replicas.
ERODED: Final = "eroded"  # A queue lacks `count` replicas, because its policy names unknown nodes.
QUEUES_DOWN: Final = "queues_down"  # `count` durable queues that a node led last have no leader.
ALARM: Final = "alarm"  # A node blocks publishers.
JOURNAL_FAILED: Final = "journal_failed"  # A node cannot write its journal.
ZOOKEEPER_UNREACHABLE: Final = "zookeeper_unreachable"  # A node cannot use ZooKeeper.
BEHIND: Final = "behind"  # A node has mirrors that are not in sync.
LINK_FAILED: Final = "link_failed"  # A shovel or federation link cannot connect or start.
LINK_BLOCKED: Final = "link_blocked"  # The destination of a link does not accept messages.
OVERTAKEN: Final = "overtaken"  # A stream's consumers have missed messages. Only in the metrics.
REMOTE_GUEST: Final = "remote_guest"  # Other hosts can log in to a node as guest/guest.
# Findings that are sought only for a list, and have no metrics (samples.py).
PRIORITY_IGNORED: Final = "priority_ignored"  # `count` sampled messages have a useless priority.
EXPIRY_DELAYED: Final = "expiry_delayed"  # `count` sampled messages cannot expire on time.
DEAD_END: Final = "dead_end"  # The dead-letter or alternate route of `count` objects ends nowhere.
NEVER_ACKNOWLEDGED: Final = "never_acknowledged"  # `count` redeliveries, and not one ack.
UNEVEN: Final = "uneven"  # One consumer holds `count` messages while another has none.
CHANNEL_LEAK: Final = "channel_leak"  # A connection has `count` channels.
# Findings about disks (see disk_health.py). For the first two, `reason` is the node's name.
DAMAGED_QUEUE: Final = "damaged_queue"  # `count` segments are damaged, and have no other replica.
AWAITING_REPAIR: Final = "awaiting_repair"  # A replica lacks data that another replica has.
DISK_DAMAGE: Final = "disk_damage"  # A node has found `count` damaged files since its start.
MESSAGES_LOST: Final = "messages_lost"  # A node has skipped `count` unreadable messages.
RECORDS_LOST: Final = "records_lost"  # A node with unreplicated data started on a damaged journal.
SET_ASIDE: Final = "set_aside"  # A node's directory `reason` holds data that its cluster lacks.
PLAINTEXT: Final = "plaintext"  # A node is not encrypted, although `reason` suggests it should be.
# For these two, `reason` is the setting, and the age is the time until or since the expiry.
CERTIFICATE_EXPIRING: Final = "certificate_expiring"
CERTIFICATE_EXPIRED: Final = "certificate_expired"
# Findings about what a node depends on (`Alarms.checks`).
CERTIFICATE_NOT_LOADED: Final = "certificate_not_loaded"  # Changed files cannot be used.
REFUSING_CLIENTS: Final = "refusing_clients"  # New clients cannot connect or log in.
CONNECTIONS_FAILING: Final = "connections_failing"  # No recent attempt to connect has succeeded.
MAINTENANCE: Final = "maintenance"  # An operator has drained the node or suspended its listeners.
SIGNING_KEYS_STALE: Final = "signing_keys_stale"  # The keys for tokens cannot be refreshed.
CREDENTIALS_REJECTED: Final = "credentials_rejected"  # A new connection to a peer would fail.
EDITS_PENDING: Final = "edits_pending"  # The controller has not applied the edits of a file.
OUTPUT_BLOCKED: Final = "output_blocked"  # Large messages wait, because the spool cannot write.
LISTENER_FAILED: Final = "listener_failed"  # An HTTP listener could not be opened.
ZOOKEEPER_SERVER_DOWN: Final = "zookeeper_server_down"  # One server does not serve this node.
ZOOKEEPER_SPLIT: Final = "zookeeper_split"  # The servers are not one ensemble.
CRITICAL_KINDS: Final = (
    REFUSING_CLIENTS,
    ZOOKEEPER_SPLIT,
    CERTIFICATE_EXPIRED,
    LINK_FAILED,
    DAMAGED_QUEUE,
    MESSAGES_LOST,
    RECORDS_LOST,
    SET_ASIDE,
    REMOTE_GUEST,
    FAILING,
    TOO_FEW_REPLICAS,
    QUEUES_DOWN,
    ALARM,
    JOURNAL_FAILED,
    ZOOKEEPER_UNREACHABLE,
)
# The `reason` of these is a filter that finds the message, so it needs the permission to read.
MESSAGE_KINDS: Final = (POISON, UNACKNOWLEDGED)
KIND_BY_LINK_STATE: Final = {"terminated": LINK_FAILED, "blocked": LINK_BLOCKED}
INFO_KINDS: Final = (
    THROTTLED,
    RECENT_DEAD_LETTERS,
    UNREPLICATED,
    MAINTENANCE,
    NEVER_ACKNOWLEDGED,
    UNEVEN,
)

# Those in quotes are reasons of the ledger.
_UNINTENDED_LOSSES: Final = (
    *("no_dead_letter_target", "cycle", "dead_letter_refused", "transient", "damage"),
    "node_lost",
    MESSAGES_LOST,
)
LOSS_KINDS: Final = (
    *_UNINTENDED_LOSSES,
    *(DROPPING, "unroutable", "no_listener", "expired", "overflow", "unaccounted", "queue_deleted"),
)
# These are about an exchange, and their `reason` has a routing key.
ROUTING_KINDS: Final = ("unroutable", "returned", "no_listener")

PAUSED: Final = "the queue is paused"
PAUSED_VARIANT: Final = "paused"
# The `reason` of an UNCONSUMED finding if having no consumers is normal (queue_purposes.py).
HOLDS_DEAD_LETTERS_REASON: Final = "the queue holds dead letters"
HOLDS_REPLIES_REASON: Final = "the queue holds replies or results"
HOLDS_DELAYS_REASON: Final = "the queue holds messages until they expire into another"
DEAD_LETTERS: Final = "dead_letters"
_VARIANTS_BY_REASON: Final = {
    PAUSED: PAUSED_VARIANT,
    HOLDS_DEAD_LETTERS_REASON: DEAD_LETTERS,
    HOLDS_REPLIES_REASON: "replies",
}
# The `reason` of a BEHIND finding if it is known why the mirrors have left.
DOWN_REASON: Final = "the node is down"
SLOW_DISK_REASON: Final = "the node's disk is slow"
DEMOTED_REASON: Final = "the node lags behind the others"
# The `reason` of a client problem whose message was returned or dropped.
NO_ROUTE_REASON: Final = "no queue matches the routing key '{}'"
# The `reason` of a HELD_DEAD_LETTERS finding if they have a route.
FULL_TARGET_REASON: Final = "their target is full or cannot be reached"
# The `reason` of a PLAINTEXT finding.
EMPTY_KEY_SOURCE_REASON: Final = "its key source is empty"
MIXED_CLUSTER_REASON: Final = "other nodes are encrypted"

CRITICAL: Final = "critical"
WARNING: Final = "warning"
INFO: Final = "info"
# Something that seems routine. Notes are listed on request.
NOTE: Final = "note"
SEVERITIES: Final = (CRITICAL, WARNING, INFO, NOTE)


def severity(kind: str, reason: str) -> str:
    """Return the severity of a finding that is not a note."""
    is_normal = kind == UNCONSUMED and reason in (HOLDS_DEAD_LETTERS_REASON, HOLDS_REPLIES_REASON)
    if kind in INFO_KINDS or is_normal:
        return INFO
    is_stalled = kind == IDLE and reason != PAUSED
    # A deployment ends temporary queues too, and leaves the messages for them unroutable.
    is_mistake = kind in _UNINTENDED_LOSSES or reason == GIVEN_UP
    return CRITICAL if kind in CRITICAL_KINDS or is_mistake or is_stalled else WARNING


def rank(kind: str, reason: str, count: int) -> tuple[int, int, int]:
    """Return a sort key: by severity, then outages, losses, others and idle queues, then size."""
    urgency = 3 if kind in (UNCONSUMED, IDLE) else 2
    if kind in CRITICAL_KINDS:
        urgency = 0
    elif kind in LOSS_KINDS or kind == "returned":
        urgency = 1
    return SEVERITIES.index(severity(kind, reason)), urgency, -count


def variant_of(kind: str, reason: str) -> str:
    """Return the name of a finding in the metrics, where each name has a single severity."""
    return _VARIANTS_BY_REASON.get(reason, kind) if kind in (IDLE, UNCONSUMED) else kind
