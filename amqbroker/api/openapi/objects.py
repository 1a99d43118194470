"""The objects in responses. No field is required, because `columns` can omit any of them."""

from typing import Final

from amqbroker.management.definitions.export import SECTIONS
from amqbroker.management.links import STATES as LINK_STATES
from amqbroker.management.listings.queue_columns import QUEUE_COLUMNS
from amqbroker.management.listings.state_columns import COUNT_COLUMN_BY_STATE
from amqbroker.management.listings.statistics import MESSAGE_COUNT_INDEXES
from amqbroker.management.schema import (
    Fields,
    alike,
    choice,
    counts,
    described,
    flag,
    integer,
    list_of,
    named,
    nullable,
    number,
    record,
    table,
    text,
    texts,
    typed,
)
from amqbroker.queues.state_names import STATES
from amqbroker.runtime.traffic import CHURN_COUNTERS


def _for_rabbitmq(names: str) -> Fields:
    return alike(names, {"description": "Present for RabbitMQ's tools."})


_IDENTITY: Final = alike("vhost name", text())

ERROR: Final = named(
    "Error",
    "The body of an error response.",
    error=text("The kind of error."),
    reason=text("An explanation."),
)
PAGE: Final = named(
    "Page",
    "The response to a list request with a page number.",
    items=list_of(table(), "The objects on this page."),
    **alike("page page_size page_count item_count", integer()),
    filtered_count=integer("The objects that match the filter."),
    total_count=integer("All objects."),
)
# The headers of a response that is incomplete.
OMISSION_HEADERS: Final = {
    "X-Missing-Nodes": text("The nodes that did not respond, percent-encoded and comma-separated."),
    "X-Hidden-Vhosts": integer(
        "With the tag `monitoring`: how many virtual hosts were omitted for lack of permissions."
    ),
}

# Statistics.

_RATE: Final = named(
    "Rate",
    "The rate of change of the field whose name lacks `_details`.",
    rate=number("Per second."),
    samples=list_of(
        record(sample=number(), timestamp=integer("Unix milliseconds.")),
        "On request, newest first.",
    ),
    **alike("avg avg_rate", number("Over the samples.")),
)
_COLUMNS: Final = {column.name: column.schema for column in QUEUE_COLUMNS if column.schema}
_MESSAGE_STATS: Final = _COLUMNS["message_stats"]
_LENGTHS: Final = {
    **{name: _COLUMNS[name] for name in ("messages", "messages_ready")},
    **{name: _COLUMNS[name] for name in COUNT_COLUMN_BY_STATE.values()},
    **{f"{name}_details": _RATE for name in MESSAGE_COUNT_INDEXES},
}
_CHURN: Final = {
    **dict.fromkeys(CHURN_COUNTERS, integer("Since the start.")),
    **{f"{name}_details": _RATE for name in CHURN_COUNTERS},
}
named(
    "Ledger",
    "Where the messages of a queue went.",
    since=integer("The start of the counts, in Unix milliseconds."),
    at_start=integer("The messages in the queue at that time."),
    entered=integer("The messages that have entered since."),
    held=integer("The messages in the queue now."),
    **alike("removed refused", counts("Messages by reason.")),
    interruptions=integer("Crashes and failovers, each of which can lose five seconds of counts."),
    found=integer("The part of `entered` that was found after an interruption."),
    current=table("After a restart or a change of leader: the ledger since then."),
)

# Connections.

_PEER: Final = {"peer_host": text(), "peer_port": integer()}
_CLIENT: Final = text(
    "The connection's name, or else the name of a Celery worker, or else the client library."
)
_CONNECTION_NAME: Final = text("The name that the client gave its connection, if any.")
CONNECTION: Final = named(
    "Connection",
    "An AMQP connection.",
    **_IDENTITY,
    **alike("user node protocol auth_mechanism", text()),
    state=text("For example `running`, or `blocked` by an alarm."),
    user_provided_name=_CONNECTION_NAME,
    client_properties=table(),
    host=text("The broker's address."),
    port=integer(),
    **_PEER,
    ssl=flag(),
    **alike("ssl_protocol ssl_cipher", nullable(text())),
    channels=integer("Open channels."),
    timeout=integer("The heartbeat timeout in seconds."),
    **alike("frame_max channel_max", integer("As negotiated.")),
    connected_at=integer("Unix milliseconds."),
    **alike("recv_oct send_oct", integer("Bytes received and sent.")),
    **alike("recv_oct_details send_oct_details", _RATE),
    **alike("recv_cnt send_cnt", integer("Socket reads and writes.")),
    send_pend=integer("Bytes waiting to be sent."),
    **_for_rabbitmq("type user_who_performed_action"),
)
CONSUMER: Final = named(
    "Consumer",
    "A subscription to a queue.",
    queue=record(**_IDENTITY),
    consumer_tag=text(),
    client=nullable(_CLIENT),
    user_provided_name=_CONNECTION_NAME,
    channel_details=record(
        **alike("name connection_name node user", text()), **_PEER, number=integer()
    ),
    arguments=table(),
    **alike("ack_required exclusive", flag()),
    active=flag("False while another consumer is the single active one."),
    activity_status=choice(("up", "waiting")),
    consumer_timeout=integer("In milliseconds; 0 for none."),
    idle_reason=text("Why the consumer receives nothing, or empty."),
    **alike("prefetch_count messages_unacknowledged", integer()),
)
_CONSUMERS: Final = list_of(CONSUMER, "Not in lists.")
CHANNEL: Final = named(
    "Channel",
    "A channel of a connection.",
    **_IDENTITY,
    **alike("user node state", text()),
    connection_details=record(name=text(), **_PEER),
    **alike("transactional confirm", flag("Whether the channel is in that mode.")),
    **alike("number consumer_count prefetch_count global_prefetch_count", integer()),
    messages_unacknowledged=integer("Delivered, and not yet acknowledged."),
    messages_unconfirmed=integer("Published, and not yet confirmed."),
    **alike("messages_uncommitted acks_uncommitted", integer("In the open transaction.")),
    message_stats=_MESSAGE_STATS,
    consumer_details=_CONSUMERS,
    **_for_rabbitmq("user_who_performed_action publishes deliveries"),
)

# Queues, exchanges and bindings.

QUEUE: Final = named(
    "Queue",
    "A queue or a stream. While it is `down`, it has no statistics.",
    **_COLUMNS,
    # The fields that `format_queue` derives from columns.
    message_bytes_ready=_COLUMNS["message_bytes"],
    message_bytes_paged_out=_COLUMNS["messages_paged_out"],
    **alike("messages_ready_ram messages_unacknowledged_ram", _COLUMNS["messages_ram"]),
    node=text("The node of the leader."),
    **alike(
        "slave_nodes synchronised_slave_nodes recoverable_slaves",
        texts("Replicated classic queues: the mirrors."),
    ),
    consumer_details=_CONSUMERS,
    has_priorities=flag("Whether the queue delivers by priority. Lists omit this field."),
    **_for_rabbitmq("incoming deliveries"),
)
QUEUE_OPTION: Final = named(
    "QueueOption",
    "A queue argument or policy key.",
    name=text(),
    **alike("argument policy_key", nullable(text("Null if the option cannot be set that way."))),
    **alike("label help section", text("For display.")),
    type=choice(("integer", "string", "boolean", "choice")),
    accepts_list=flag("Whether a list of strings is valid too."),
    choices=list_of(typed(["string", "integer"])),
    **alike("minimum maximum", nullable(integer())),
    unit=nullable(text()),
    queue_types=texts("The types that accept the argument, or else the policy key."),
    policy_queue_types=texts("The types that a policy with this key can match."),
    applies_to=choice(("queues", "exchanges")),
    operator=flag("Whether operator policies accept the key."),
    changeable=flag("Whether the argument of an existing queue can be changed."),
    effect=choice(("always", "cluster", "none"), "When the option has an effect."),
    origin=choice(("rabbitmq", "amqbroker")),
)
OFFSET: Final = named(
    "Offset",
    "The position of a consumer name in a stream.",
    name=text(),
    offset=integer(),
    lag=integer("The messages up to the end of the stream, regardless of any filter."),
    consumers=integer("The consumers that use the name."),
)
EXCHANGE: Final = named(
    "Exchange",
    "An exchange.",
    **_IDENTITY,
    type=text(),
    **alike("durable auto_delete internal", flag()),
    arguments=table(),
    policy=text("Absent if no policy applies."),
    message_stats=described(_MESSAGE_STATS, "`publish_in` and `publish_out`, with their rates."),
    ledger=counts("Messages without a route: `unroutable` (dropped) and `returned`."),
    **_for_rabbitmq("incoming outgoing"),
)
BINDING: Final = named(
    "Binding",
    "A binding from an exchange.",
    **alike("vhost source destination routing_key", text()),
    destination_type=choice(("queue", "exchange")),
    arguments=table(),
    properties_key=text("The last segment of the binding's path."),
)

# Messages.

_ENVELOPE: Final = {
    **alike("exchange routing_key", text()),
    "redelivered": flag(),
    "payload_bytes": integer("The size of the whole body."),
}
CONTENT: Final = {
    "properties": table("AMQP properties by name, such as `headers` and `delivery_mode`."),
    "payload": text("The body."),
    "payload_encoding": choice(("string", "base64")),
}
_MESSAGE: Final = {
    **_ENVELOPE,
    **CONTENT,
    "delivery_count": integer("How often the message was requeued. It may be absent if 0."),
}
MESSAGE: Final = named(
    "Message",
    "A fetched or browsed message.",
    **_MESSAGE,
    message_count=integer("The messages that follow it in the queue."),
    token=text("With the ackmode `manual`: identifies the message in `settle`."),
)
DELIVERY: Final = named(
    "Delivery",
    "An unacknowledged message.",
    age_s=nullable(number("The time since the delivery. Null unless an AMQP client holds it.")),
    **alike("consumer_tag channel_name", text()),
    **_ENVELOPE,
)
_HOLDER: Final = record(
    **alike("consumer_tag connection channel host user", text()),
    client=_CLIENT,
    held_s=number("A lower bound."),
)
_MATCH: Final = named(
    "Match",
    "A message that a search has found.",
    **alike("queue delayed_exchange", nullable(text("Where the message is. One is null."))),
    node=text(),
    ref=text("Identifies the message in a filter while it stays in this queue."),
    state=choice(STATES),
    why=text("What the message waits for."),
    holder=described(nullable(_HOLDER), "The AMQP client to which the message was delivered."),
    age_s=number("A lower bound, except in a stream."),
    due_in_s=nullable(number("The time until a delay ends, or until a Celery task's `eta`.")),
    expires_in_s=nullable(number()),
    offset=nullable(integer("Streams only.")),
    on_disk=flag(),
    **_MESSAGE,
)
_PROGRESS: Final = {
    "cursor": nullable(text("Null at the end. Otherwise, repeat the request with it.")),
    "examined": integer("The messages that this response has covered."),
    "total": integer("The messages in all queues of the search."),
    "problems": texts("The nodes, queues and bodies that were not examined, and why."),
    "unreadable": integer(
        "The non-empty queues and exchanges that were skipped, because the user may not read them "
        "or they are exclusive."
    ),
    "unreadable_names": texts("The names of up to ten of them."),
}
SEARCH_RESULT: Final = named(
    "SearchResult", "One part of a search.", messages=list_of(_MATCH), **_PROGRESS
)
COUNT_RESULT: Final = named(
    "CountResult",
    "One part of a count. The client adds up the parts.",
    groups=list_of(
        record(
            value={"description": "Null for messages without one. Cut off after 256 characters."},
            **alike("messages bytes", integer()),
        ),
        "At most 1,000.",
    ),
    other=integer("The messages in further groups."),
    **_PROGRESS,
)
PUBLISHED: Final = record(
    routed=flag(),
    duplicates=integer("The queues that dropped the message as a duplicate."),
    unchecked=integer("The queues on other nodes that may have done so."),
)
_WARNING: Final = text("Describes any messages that were dropped, skipped or unreadable.")
ACTION_RESULT: Final = named(
    "ActionResult",
    "The outcome of deleting or delivering selected messages.",
    messages=integer("The messages that were deleted or delivered."),
    in_flight=integer("The matches that remain, because they are held or being routed."),
    warning=_WARNING,
    is_note=flag("Present if the warning does not mean that a message was skipped."),
    ids=texts("If the filter has `ref`: the task, message or correlation ids of up to ten."),
)
_SKIPPED: Final = integer("The messages without an original queue to return to.")
MOVE_RESULT: Final = named(
    "MoveResult",
    "The outcome of a move so far.",
    messages=integer("The messages that were moved."),
    skipped=_SKIPPED,
    dropped=integer("Always 0, because a move stops at a full destination."),
    warning=_WARNING,
    ids=texts("As in the result of a deletion."),
    destinations=texts("The queues to which dead letters have returned, if any."),
)
MOVE: Final = named(
    "Move",
    "A move from the queue `name`.",
    **_IDENTITY,
    destination=text("Empty for a replay."),
    state=choice(("running", "waiting", "done", "cancelled", "failed", "interrupted")),
    reason=text("Why the move waits or has failed."),
    **alike("moved left", integer()),
    skipped=_SKIPPED,
    rate=number("The limit per second, or 0."),
    warning=_WARNING,
)

# Access and policies.

VHOST_SETTINGS: Final = {
    "description": text(),
    "tags": texts(),
    "default_queue_type": text("The type of queues that are declared without one."),
    "tracing": flag("Whether messages are copied to `amq.rabbitmq.trace`."),
}
VHOST: Final = named(
    "VirtualHost",
    "A virtual host, with totals over its queues.",
    name=text(),
    **VHOST_SETTINGS,
    protected_from_deletion=flag("Whether a deletion is refused with the status 412."),
    **_LENGTHS,
    message_stats=_MESSAGE_STATS,
    **_for_rabbitmq("metadata cluster_state"),
)
USER: Final = named(
    "User",
    "An internal user.",
    name=text(),
    tags=texts(),
    limits=counts(),
    has_password=flag(),
    **alike(
        "password_hash hashing_algorithm",
        text("In RabbitMQ's format. An argon2id hash is in base64 too."),
    ),
)
PATTERNS: Final = alike(
    "configure write read", text("A regular expression for the names of queues and exchanges.")
)
TOPIC_PATTERNS: Final = {
    "exchange": text(),
    **alike("write read", text("A regular expression for routing keys or binding keys.")),
}
PERMISSION: Final = named(
    "Permission", "A user's permissions in a virtual host.", user=text(), vhost=text(), **PATTERNS
)
TOPIC_PERMISSION: Final = named(
    "TopicPermission",
    "A user's permissions on a topic exchange.",
    user=text(),
    vhost=text(),
    **TOPIC_PATTERNS,
)
LIMITS: Final = named(
    "Limits",
    "The limits of a virtual host or a user.",
    **alike("vhost user", text("One is present.")),
    value=counts("The limits by name."),
)
POLICY_SETTINGS: Final = {
    "pattern": text("A regular expression for names."),
    "definition": table("Policy keys and their values."),
    "priority": integer("Of the matching policies, the highest applies.", default=0),
    "apply-to": text(
        "`all`, `exchanges`, `queues`, `classic_queues`, `quorum_queues` or `streams`.",
        default="all",
    ),
}
POLICY: Final = named("Policy", "A policy or an operator policy.", **_IDENTITY, **POLICY_SETTINGS)
PARAMETER: Final = named(
    "Parameter",
    "A runtime parameter, such as the definition of a shovel.",
    **alike("vhost component", text("Absent in a global parameter.")),
    name=text(),
    value={},
)
DEFINITIONS: Final = named(
    "Definitions",
    "Everything except messages, in RabbitMQ's format.",
    **dict.fromkeys(SECTIONS, list_of(table())),
    **alike("rabbit_version rabbitmq_version product_name product_version", text()),
)

# Shovels and federation.

_LINK_STATUS: Final = {
    **alike("vhost node", text()),
    "reason": text("Why the link has failed or is blocked."),
    "forwarded": integer("The messages that the destination has accepted."),
    "pending": integer("The messages in flight."),
    "backlog": nullable(integer("The ready messages at the source.")),
    "waiting_s": nullable(number("How long no pending message has been confirmed.")),
}
_STATE_SINCE: Final = text("The start of the current state, in UTC.")
LINK: Final = named(
    "Link",
    "A shovel or a federation link.",
    kind=choice(("shovel", "federation")),
    state=choice(LINK_STATES),
    **alike("name id", text()),
    **_LINK_STATUS,
    since_ms=integer("The start of the current state, in Unix milliseconds."),
    **alike("source_uri destination_uri", text("Without credentials.")),
    remaining=nullable(integer("The messages until a shovel deletes itself.")),
    offset=nullable(integer("The position in a source stream.")),
    **alike("component parameter", text("Identify the parameter that defines the link.")),
    connection=text("The name of its connection."),
    details=table("Its queues and exchanges, and the number of unroutable messages, `dropped`."),
)
SHOVEL: Final = named(
    "Shovel",
    "The status of a shovel, in RabbitMQ's format.",
    state=choice(LINK_STATES),
    name=text(),
    **_LINK_STATUS,
    dropped=integer("The messages that the destination exchange did not route, if there are any."),
    own_queue=text("The queue in which the messages of a source exchange wait."),
    timestamp=_STATE_SINCE,
    **alike("src_uri dest_uri", text("Without credentials.")),
    **alike(
        "src_queue src_exchange src_exchange_key dest_queue dest_exchange dest_exchange_key",
        text("If defined."),
    ),
    remaining=typed(["integer", "string"], "The messages until it deletes itself, or `unlimited`."),
    **_for_rabbitmq("type blocked_status src_protocol dest_protocol remaining_unacked"),
)
FEDERATION_LINK: Final = named(
    "FederationLink",
    "The status of a federation link, in RabbitMQ's format.",
    status=text("The state of the link, with `error` for `terminated`."),
    error=text("With the status `error`: the same as `reason`."),
    type=choice(("exchange", "queue")),
    **alike("exchange upstream_exchange queue upstream_queue", text("Depending on the type.")),
    **alike("id upstream uri local_connection consumer_tag", text()),
    **_LINK_STATUS,
    timestamp=_STATE_SINCE,
)
UPSTREAM: Final = named(
    "Upstream",
    "A federation upstream.",
    **_IDENTITY,
    uris=texts("Without credentials."),
    paused=flag(),
    error=text("Why its definition is unusable, or empty."),
)

# Monitoring.

OVERVIEW: Final = named(
    "Overview",
    "The totals of a cluster.",
    **alike("cluster_name product_name product_version python_version", text()),
    **alike("rabbitmq_version management_version", text("The version that clients see.")),
    node=text("The node that responds."),
    object_totals=counts("Connections, channels, consumers, queues and exchanges."),
    queue_totals=record(**_LENGTHS),
    message_stats=_MESSAGE_STATS,
    zookeeper=list_of(
        record(**alike("address role error", text())),
        "The ZooKeeper servers, as this node sees them. Needs the tag `monitoring`.",
    ),
    churn_rates=described(record(**_CHURN), "Needs the tag `monitoring`."),
    listeners=list_of(
        record(
            **alike("node protocol ip_address", text()),
            port=integer(),
            **_for_rabbitmq("socket_opts"),
        ),
        "Needs the tag `monitoring`.",
    ),
    **_for_rabbitmq("rates_mode disable_stats enable_queue_totals statistics_db_event_queue"),
    **_for_rabbitmq("sample_retention_policies exchange_types contexts"),
)
NODE: Final = named(
    "Node",
    "A node. If it is not running, it has only `name`, `type` and `running`.",
    name=text(),
    **alike("running being_drained mem_alarm disk_free_alarm", flag()),
    os_pid=text(),
    uptime=integer("Milliseconds."),
    processors=integer(),
    db_dir=text("The data directory."),
    **alike("mem_used mem_limit disk_free disk_free_limit", integer("Bytes.")),
    **alike("fd_used fd_total sockets_used sockets_total", integer("Current use, and the limit.")),
    ledger=counts("The messages that were removed, refused or not routed, by reason."),
    **_CHURN,
    **_for_rabbitmq("type mem_calculation_strategy proc_used proc_total run_queue net_ticktime"),
    **_for_rabbitmq("rates_mode partitions cluster_links log_files config_files enabled_plugins"),
    **_for_rabbitmq("exchange_types auth_mechanisms contexts applications"),
)
FEATURE_FLAG: Final = named(
    "FeatureFlag",
    "One of RabbitMQ's feature flags.",
    **alike("name state stability provided_by desc doc_url", text()),
)
_FINDING: Final = named(
    "Finding",
    "A problem that the broker has detected.",
    kind=text(),
    severity=choice(("critical", "warning", "info", "note")),
    vhost=text("Empty for a problem of a node, and for a refused login."),
    name=text("The queue, exchange, link or node."),
    count=integer("For most kinds, the number of affected messages."),
    growth=number("Messages per second."),
    oldest_message_s=number("The age of the oldest message, or of the latest occurrence."),
    reason=text("The cause, a routing key or a message filter. The last two need `read`."),
    **alike("connection client", text("The client that is involved, if any.")),
    paused=flag("Whether the cause is that the queue is paused."),
    link=text("For a link: its kind."),
    user=text("The client's user. Another user's `connection` needs the tag `monitoring`."),
    object=text("`queue` or `exchange`, if `name` is one."),
    loss=flag("Whether messages were lost. It is false for a note."),
    grouped=integer("For a note about temporary objects: their number. `name` is one of them."),
    summary=text("What has happened, in words."),
    advice=text("What to do about it."),
    detail=text("The age and the client, in words."),
)
FINDINGS: Final = named(
    "Findings",
    "The problems that need attention.",
    findings=list_of(_FINDING, "The largest of each kind, the most severe first."),
    counts=counts("The number of affected objects by kind, listed or not. Notes count as `note`."),
    unchecked=texts("What could not be checked, such as a node that is down or a virtual host."),
)
EVENT: Final = named(
    "Event",
    "An entry of the event log.",
    id=text(),
    timestamp=integer("Unix milliseconds."),
    node=text(),
    action=text("For example `delete_queue`."),
    **alike("vhost name", text("The object of the action.")),
    queues=texts("The affected queues."),
    **alike("user address", text("Who acted.")),
    via=text("The interface, such as `ctl`, `http` or `ui`."),
    details=table("The arguments and the result. `withheld` names those hidden from this user."),
    routine=flag("True for frequent events, such as declarations."),
)
POINT: Final = named(
    "Point",
    "One step of a chart. In a gap, the values are null.",
    timestamp=integer("Unix milliseconds."),
    **alike(
        "messages_ready messages_unacknowledged",
        nullable(number("The peak of a queue, or the average of a total.")),
    ),
    wait_s=nullable(number("The waiting time of messages.")),
    **alike("publish_rate deliver_rate ack_rate", nullable(number("Per second."))),
)
HEALTH: Final = named(
    "Health",
    "The result of a health check.",
    status=choice(("ok", "failed")),
    reason=text(),
    **alike("port protocol", typed(["integer", "string"], "The listener that was found.")),
    missing=typed(["integer", "string"], "The listener that was not found."),
    **alike("ports protocols", list_of({}, "The listeners that exist instead.")),
    **alike("alarms queues expired", list_of(table(), "The cause of a failure.")),
)
