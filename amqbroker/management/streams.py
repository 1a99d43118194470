"""Finds streams, and lists and changes the offsets that they store for consumer names."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from amqbroker.core.broker import Broker
from amqbroker.core.names import queue_resource
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.actions import check_is_leader, find_queue
from amqbroker.management.columns import Column
from amqbroker.management.errors import (
    BAD_ARGUMENT,
    NOT_FOUND,
    REFUSED,
    ManagementError,
)
from amqbroker.management.listings.listing import ListingSpec
from amqbroker.management.lookup import check_name
from amqbroker.queues.queue import Queue, QueueHost
from amqbroker.queues.streams.public import FIRST, NEXT, NamedOffset, Stream, StreamError, stream_of
from amqbroker.runtime import log


def find_stream(broker: Broker, vhost: str, name: str) -> Stream:
    """Return a stream that this node leads, or raise `ManagementError`."""
    queue = find_queue(broker, vhost, name)
    if (stream := stream_of(queue)) is None:
        text = f"{queue_resource(name, vhost)} is not a stream, so it has no offsets"
        raise ManagementError(BAD_ARGUMENT, text)
    check_is_leader(queue)
    return stream


def set_offset(
    broker: Broker, vhost: str, name: str, consumer_name: str, offset: object
) -> tuple[int, int]:
    """Make a consumer name continue at `offset`, which is a number, "first" or "next".

    Return the offset as a number, and the journal position to wait for.
    """
    check_name("a consumer", consumer_name)
    stream = find_stream(broker, vhost, name)
    number = _resolve_offset(stream, offset)
    try:
        position = stream.set_named_offset(consumer_name, number)
    except StreamError as error:
        raise _refusal(vhost, name, error) from None
    _log_change(broker, vhost, name, f"consumer '{consumer_name}' will resume at offset {number}")
    return number, position


def delete_offset(broker: Broker, vhost: str, name: str, consumer_name: str) -> int:
    """Forget a consumer name, and return the journal position to wait for."""
    try:
        position = find_stream(broker, vhost, name).delete_named_offset(consumer_name)
    except KeyError:
        text = f"{queue_resource(name, vhost)} has no offset for the name '{consumer_name}'"
        raise ManagementError(NOT_FOUND, text) from None
    except StreamError as error:
        raise _refusal(vhost, name, error) from None
    _log_change(broker, vhost, name, f"the offset of the name '{consumer_name}' is deleted")
    return position


def _resolve_offset(stream: Stream, offset: object) -> int:
    if offset in (FIRST, NEXT):
        first = stream.first_offset()
        return first if offset == FIRST and first is not None else int(stream.end_offset())
    if not isinstance(offset, int) or isinstance(offset, bool):
        raise ManagementError(BAD_ARGUMENT, f"the offset must be a number, {FIRST} or {NEXT}")
    return offset


def _refusal(vhost: str, name: str, error: StreamError) -> ManagementError:
    return ManagementError(REFUSED, f"{queue_resource(name, vhost)}: {error}")


def _log_change(broker: Broker, vhost: str, name: str, text: str) -> None:
    broker.log(log.INFO, f"{queue_resource(name, vhost)}: {text}", queue=name, vhost=vhost)


class OffsetItem(NamedTuple):
    """A consumer name of a stream in a listing."""

    vhost: VirtualHost
    queue: Queue
    named: NamedOffset


def _all_offsets(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[OffsetItem]:
    names: dict[QueueHost | None, list[str]] = {}
    for queue in broker.context.census.streams:
        names.setdefault(queue.vhost, []).append(queue.name)
    for vhost in filter(names.__contains__, vhosts):
        for name in names.get(vhost, ()):
            yield from _offsets_of(broker, [vhost], name)


def _offsets_of(_broker: Broker, vhosts: list[VirtualHost], name: str) -> Iterator[OffsetItem]:
    for vhost in vhosts:
        queue = vhost.queues.get(name)
        if queue is not None and (stream := stream_of(queue)) is not None and queue.is_served():
            yield from [OffsetItem(vhost, queue, named) for named in stream.named_offsets()]


STREAM_OFFSETS: Final[ListingSpec[OffsetItem]] = ListingSpec(
    "stream offsets",
    ("stream", "name", "offset", "lag", "consumers"),
    (
        Column("vhost", lambda item: item.vhost.name),
        Column("stream", lambda item: item.queue.name),
        Column("name", lambda item: item.named.name),
        Column("offset", lambda item: item.named.offset),
        Column("lag", lambda item: item.named.lag),
        Column("consumers", lambda item: item.named.consumers),
    ),
    _all_offsets,
    {"stream": _offsets_of},
    name_column="stream",
)
