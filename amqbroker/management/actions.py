"""Administrative actions on queues, connections and messages.

Source: RabbitMQ's `rabbit_amqqueue` (`delete`, `purge`), `rabbit_networking` (`close_connection`),
`rabbit_mgmt_wm_exchange_publish`, `rabbit_mgmt_wm_queue_get`.
"""

from base64 import b64encode
from codecs import utf_8_decode
from itertools import islice
from typing import TYPE_CHECKING, Final, cast

from amqbroker.core.broker import Broker
from amqbroker.core.names import queue_resource
from amqbroker.core.topology.checks import refuse_on_stream
from amqbroker.core.topology.deletion_jobs import is_being_deleted
from amqbroker.errors import AmqpError
from amqbroker.management.access.users import find_user
from amqbroker.management.errors import (
    BAD_ARGUMENT,
    NOT_FOUND,
    REFUSED,
    ManagementError,
    leader_changed_error,
    refused_error,
)
from amqbroker.management.listings.connections import connection_pid
from amqbroker.management.lookup import check_short_string, find_vhost
from amqbroker.management.values import field_value_error, to_json
from amqbroker.message import MANDATORY, Message
from amqbroker.queues.emptiness import is_empty
from amqbroker.queues.hidden_headers import without_hidden_headers
from amqbroker.queues.queue import Queue
from amqbroker.sessions.client import Client
from amqbroker.sessions.registry import registry_of
from amqbroker.wire.properties import PERSISTENT, decode_properties, encode_header

if TYPE_CHECKING:
    from pamqp.common import FieldTable

NUMERIC_PROPERTIES: Final = ("delivery_mode", "priority", "timestamp")
OCTET_MAX: Final = 255
TIMESTAMP_MAX: Final = 2**63 - 1

MESSAGE_COLUMNS: Final = (
    "exchange",
    "routing_key",
    "redelivered",
    "delivery_count",
    "properties",
    "payload_bytes",
    "payload_encoding",
    "payload",
)


def find_queue(broker: Broker, vhost: str, name: str) -> Queue:
    """Return the named queue, or raise `ManagementError` if it is missing or being deleted."""
    host = find_vhost(broker, vhost)
    queue = host.queues.get(name)
    if queue is None or is_being_deleted(broker, host, queue):
        raise ManagementError(NOT_FOUND, f"there is no {queue_resource(name, vhost)}")
    return queue


def check_is_leader(queue: Queue) -> None:
    """Raise a temporary `ManagementError` unless this node serves the queue. A command can reach
    a node just before or after its term as the leader.
    """
    if not queue.is_served():
        raise leader_changed_error(queue.name)


def purge_queue(broker: Broker, vhost: str, name: str) -> int:
    """Purge a queue as queue.purge does, and return how many messages were deleted."""
    queue = find_queue(broker, vhost, name)
    try:
        refuse_on_stream(queue, vhost, "queue.purge", "purge")
    except AmqpError as error:
        raise refused_error(error) from None
    check_is_leader(queue)
    if broker.cluster is not None:
        broker.cluster.flush_changes()
    return broker.purge_queue(queue)


def delete_queue(
    broker: Broker, vhost: str, name: str, if_empty: bool = False, if_unused: bool = False
) -> tuple[int, int]:
    """Delete a queue, even an exclusive one, without starting a job on this node.

    Return the number of deleted messages, and the journal position to wait for.
    """
    queue = find_deletable_queue(broker, vhost, name, if_empty, if_unused)
    return broker.delete_queue(broker.vhosts[vhost], queue, if_empty=if_empty)


def find_deletable_queue(
    broker: Broker, vhost: str, name: str, if_empty: bool, if_unused: bool
) -> Queue:
    """Return the named queue, or raise `ManagementError` unless it meets the conditions."""
    queue = find_queue(broker, vhost, name)
    resource = queue_resource(name, vhost)
    if if_empty or if_unused:
        check_is_leader(queue)
    if if_empty and not is_empty(queue):
        raise ManagementError(REFUSED, f"{resource} is not empty")
    if if_unused and queue.consumers.all:
        raise ManagementError(REFUSED, f"{resource} has consumers")
    return queue


def close_connection(broker: Broker, connection: str, reason: str) -> None:
    """Close the connection with the given pid or name, sending reply code 320 and `reason`."""
    number = connection.strip("<>")
    by_pid = registry_of(broker).clients.get(int(number[:30])) if number.isdecimal() else None
    for client in [by_pid] if by_pid else registry_of(broker).clients_by_name.get(connection, []):
        if connection in (connection_pid(client), client.name):
            client.force_close(reason)
            return
    raise ManagementError(
        NOT_FOUND, f"there is no connection '{connection}': use a pid or name from list_connections"
    )


def close_connections(
    broker: Broker, reason: str, vhost: str = "", user: str = "", limit: int = 0
) -> int:
    """Close connections, optionally filtered by virtual host or user, and return the count.

    A nonzero `limit` is the maximum number to close. Closing many takes several turns, during
    which `broker.cleanup` is busy.
    """
    if limit < 0:
        raise ManagementError(BAD_ARGUMENT, f"the limit must be 0 or more, not {limit}")
    if vhost:
        find_vhost(broker, vhost)
    # The names of external users are not known in advance.
    if user and not broker.authenticators.has_external_backends():
        find_user(broker, user)
    matches = (
        each.id
        for each in registry_of(broker).local_clients()
        if _matches_filter(each, vhost, user)
    )
    connection_ids = list(islice(matches, limit or None))
    broker.cleanup.close_connections(connection_ids, reason)
    return len(connection_ids)


def _matches_filter(client: Client, vhost: str, user: str) -> bool:
    if client.is_closing():
        return False
    return (not vhost or client.vhost_name == vhost) and (not user or client.user.name == user)


# Messages.


def make_message(
    exchange: str, routing_key: str, properties: dict[str, object], body: bytes
) -> Message:
    """Build a message as if a client had published it. Raise `ManagementError` if it is invalid."""
    address = b"".join(
        (
            _encode_short_string("exchange", exchange),
            _encode_short_string("routing key", routing_key),
        ),
    )
    for name, value in properties.items():
        _check_property(name, value)
    try:
        header = encode_header(len(body), cast("FieldTable", properties))
    except (TypeError, ValueError, OverflowError) as error:
        raise ManagementError(BAD_ARGUMENT, str(error)) from None
    persistent = properties.get("delivery_mode") == PERSISTENT
    return Message(1, address, MANDATORY, header, body, persistent)


def _encode_short_string(label: str, text: str) -> bytes:
    check_short_string(label, text)
    raw = text.encode("utf-8", "surrogateescape")
    return bytes([len(raw)]) + raw


def _check_property(name: str, value: object) -> None:
    """Validate a property that the header encoder does not check itself."""
    if name in NUMERIC_PROPERTIES:
        largest = TIMESTAMP_MAX if name == "timestamp" else OCTET_MAX
        if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= largest:
            text = f"the property {name} must be an integer from 0 to {largest}"
            raise ManagementError(BAD_ARGUMENT, text)
    elif name == "headers":
        problem = field_value_error(value, "headers")
        if problem is not None:
            raise ManagementError(BAD_ARGUMENT, f"{problem[0]}: {problem[1]}")


def message_row(
    message: Message,
    redelivered: bool,
    deliveries: int,
    body_bytes_max: int,
    size: int = 0,
    *,
    base64: bool = False,
) -> list[object]:
    """Return a message as a row of MESSAGE_COLUMNS. A body that is not UTF-8 is base64-encoded.

    `size` is the original size of a body that is already truncated. `base64` encodes any body.
    """
    size = size or len(message.body)
    end = 1 + message.address[0]
    body = message.body[:body_bytes_max]
    is_complete = len(body) == size
    payload: str | None = None
    encoding = "string"
    if not base64:
        try:
            # A truncated body may end in the middle of a character.
            payload = utf_8_decode(body, "strict", is_complete)[0]
        except UnicodeDecodeError:
            payload = None
    if payload is None:
        payload, encoding = b64encode(body).decode(), "base64"
    return [
        message.address[1:end].decode("utf-8", "surrogateescape"),
        message.address[end + 1 :].decode("utf-8", "surrogateescape"),
        redelivered,
        deliveries,
        to_json(decode_properties(without_hidden_headers(message.header))),
        size,
        encoding,
        payload,
    ]
