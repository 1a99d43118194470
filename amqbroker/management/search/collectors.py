"""What a search does with the messages that match: keep the first few, count them, or act."""

import json
from bisect import bisect_left
from collections import defaultdict
from typing import Final, NamedTuple, final, override

from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.values import to_json
from amqbroker.message import Message
from amqbroker.queues.dead_letters.public import origin_of
from amqbroker.queues.delayed_exchange.public import remaining_delay_ms
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.frameworks import TASK_ID_HEADER, eta_of
from amqbroker.queues.limits.public import release_would_displace
from amqbroker.queues.line import Line
from amqbroker.queues.state_names import BLOCKED, DELAYED, READY, SCHEDULED
from amqbroker.queues.states import ALL, reported_state
from amqbroker.queues.unacked import Holder
from amqbroker.queues.waiting.public import Schedule, retries_of
from amqbroker.store.ranges import Ranges
from amqbroker.transfer.selection import visible_header
from amqbroker.wire.addresses import split_address
from amqbroker.wire.properties import (
    CORRELATION_ID,
    MESSAGE_ID,
    find_header,
    headers_of,
    property_text,
)
from amqbroker.wire.tables import checked_value_end, decode_checked_table

# A place in a queue's delivery order: the negated line id, the index, and a number that tells apart
# the dead letters of refused publishes, which have no index of their own.
type Position = tuple[int, int, int]
START: Final[Position] = (-ALL, 0, 0)
END: Final[Position] = (ALL, 0, 0)

GROUPINGS: Final = ("queue", "state", "routing_key", "reason", "died_in")
HEADER_GROUPING: Final = "header:"
# The maximum number of values that a count tells apart, and the length at which it truncates one.
GROUPS_MAX: Final = 1000
VALUE_LENGTH_MAX: Final = 256
# The number of messages whose ids an action reports, and the length at which it truncates an id.
IDS_MAX: Final = 10
ID_LENGTH_MAX: Final = 128
# The value by which a message is counted, or None if it has none. A table or an array is JSON text.
type Value = str | float | None


class Match(NamedTuple):
    """A selected message. `state` is that in its queue, even if the queue is a delay queue."""

    position: Position
    line: Line
    message: Message
    state: str
    redelivered: bool
    deliveries: int
    expires_at_ms: int
    # None if the message is only on disk.
    entry: QueueEntry | None = None
    holder: Holder | None = None


class Collector:
    """The base class of collectors. A search skips the positions after `bound`."""

    bound = END
    # Whether adding a position twice has the same effect as adding it once.
    is_idempotent = True

    def add(self, match: Match) -> None:
        """Process a match. Matches arrive in no particular order."""
        raise NotImplementedError


class FirstMatches(Collector):
    """Keeps the first `count` matches in delivery order.

    It keeps fewer, but at least two, if those before the last have more than `bytes_max` bytes. Up
    to `body_bytes_max` bytes of a body count.
    """

    def __init__(self, count: int, body_bytes_max: int = 0, bytes_max: int = ALL) -> None:
        self.matches: list[Match] = []
        self._count = count
        self._body_bytes_max = body_bytes_max
        self._bytes_max = bytes_max
        self._bytes = 0

    @override
    def add(self, match: Match) -> None:
        matches = self.matches
        at = bisect_left(matches, match.position, key=_position_of)
        if at < len(matches) and matches[at].position == match.position:
            matches[at] = match
            return
        matches.insert(at, match)
        self._bytes += self.size_of(match)
        while len(matches) > self._count or (len(matches) > 2 and self._is_full_without(2)):
            self._bytes -= self.size_of(matches.pop())
        if len(matches) == self._count or self._is_full_without(1):
            self.bound = matches[-1].position

    def size_of(self, match: Match) -> int:
        """Return the number of bytes that a match adds to a response."""
        return len(match.message.header) + min(len(match.message.body), self._body_bytes_max)

    def is_over_size(self) -> bool:
        """Return whether the matches exceed `bytes_max`, so that some may be missing."""
        return self._bytes > self._bytes_max

    def _is_full_without(self, last_count: int) -> bool:
        return self._bytes - sum(map(self.size_of, self.matches[-last_count:])) > self._bytes_max


@final
class Excerpts(FirstMatches):
    """Keeps only the first `body_bytes_max` bytes of each body."""

    def __init__(self, count: int, body_bytes_max: int, bytes_max: int = ALL) -> None:
        super().__init__(count, body_bytes_max, bytes_max)
        self.body_sizes: dict[Position, int] = {}

    @override
    def add(self, match: Match) -> None:
        whole = match.message
        self.body_sizes[match.position] = len(whole.body)
        body = whole.body[: self._body_bytes_max]
        excerpt = Message(whole.channel, whole.address, 0, whole.header, body, whole.persistent)
        super().add(match._replace(message=excerpt))


def _position_of(match: Match) -> Position:
    return match.position


@final
class Counter(Collector):
    """Counts the matches and their body bytes by one of GROUPINGS, or by `header:NAME`.

    Values beyond GROUPS_MAX are counted together in `other_count`.
    """

    is_idempotent = False

    def __init__(self, by: str, published_history: str = "") -> None:
        """Raise ManagementError if messages cannot be counted by `by`.

        `published_history` is the setting that decides whether a publisher's `x-death` counts.
        """
        self._header = by.removeprefix(HEADER_GROUPING) if by.startswith(HEADER_GROUPING) else ""
        if by not in GROUPINGS and not (self._header and self._header.isprintable()):
            known = ", ".join([*GROUPINGS, f"{HEADER_GROUPING}NAME"])
            raise ManagementError(BAD_ARGUMENT, f"cannot count by '{by[:64]}': use {known}")
        self._by = by
        self._trusts_publishers = published_history == "believed"
        self._totals: dict[tuple[Value, bool], list[int]] = {}
        self.other_count = 0
        # Consecutive messages often have the same value, which is then decoded only once.
        self._last_encoded = b""
        self._last_value: Value = None

    @override
    def add(self, match: Match) -> None:
        self.add_group(self._value_of(match), 1, len(match.message.body))

    def add_group(self, value: Value, count: int, size: int) -> None:
        """Count `count` messages whose bodies total `size` bytes."""
        # As keys, true and 1 would be the same.
        key = (value, isinstance(value, bool))
        if len(self._totals) >= GROUPS_MAX and key not in self._totals:
            self.other_count += count
            return
        totals = self._totals.setdefault(key, [0, 0])
        totals[0] += count
        totals[1] += size

    def groups(self) -> list[dict[str, object]]:
        """Return the value, the number of messages and the size of each group, largest first."""
        ordered = sorted(self._totals.items(), key=lambda item: (-item[1][0], str(item[0][0])))
        return [{"value": key[0], "messages": n, "bytes": size} for key, (n, size) in ordered]

    def _value_of(self, match: Match) -> Value:
        message, by = match.message, self._by
        if self._header:
            return self._header_value(visible_header(message))
        queue = match.line.queue
        if by == "state":
            return reported_state(queue, match.state)
        if by == "queue":
            return None if queue.is_delay_queue else queue.name
        origin = origin_of(message.header, self._trusts_publishers)
        if by == "routing_key":
            return split_address(message.address)[1] if origin is None else origin.routing_key
        if origin is None:
            return None
        return (origin.reason if by == "reason" else origin.queue)[:VALUE_LENGTH_MAX]

    def _header_value(self, header: bytes) -> Value:
        start = find_header(header, self._header)
        if start < 0:
            return None
        encoded = header[start : checked_value_end(header, start)]
        if encoded != self._last_encoded:
            # Wrap the value in a table, under an empty key, to reuse the table codec.
            table = (len(encoded) + 1).to_bytes(4, "big") + b"\0" + encoded
            value = to_json(decode_checked_table(table, 0)[""])
            self._last_encoded = encoded
            if value is None or isinstance(value, int | float):
                self._last_value = value
            else:
                text = value if isinstance(value, str) else json.dumps(value)
                self._last_value = text[:VALUE_LENGTH_MAX]
        return self._last_value


@final
class Extent(Collector):
    """Finds the indexes that a move must visit, and counts the matches that it cannot take.

    With `ignores_due`, the messages of a delay queue whose delay has ended do not count.
    """

    is_idempotent = False

    def __init__(self, *, ignores_due: bool = False) -> None:
        self._ignores_due = ignores_due
        # The indexes of the waiting matches, by line id.
        self.indexes: defaultdict[int, Ranges] = defaultdict(Ranges)
        self.waiting_count = 0
        # The number of those that are scheduled, or are tasks whose `eta` has not come.
        self.future_count = 0
        # The number of matches that are unacknowledged or being dead-lettered.
        self.in_flight_count = 0
        # The parts of the queue that the search could not read.
        self.problems: list[str] = []
        self.ids: list[str] = []

    @override
    def add(self, match: Match) -> None:
        if self._ignores_due and remaining_delay_ms(match.message, match.line.queue.context) <= 0:
            return
        if match.state in (READY, BLOCKED, DELAYED, SCHEDULED):
            self.indexes[match.line.id].add(match.position[1], match.position[1])
            self.waiting_count += 1
            system_ms = match.line.queue.context.system_ms()
            self.future_count += match.state == SCHEDULED or eta_of(match.message) > system_ms
            if self.waiting_count <= IDS_MAX:
                self.ids += _ids_of(match.message)
        else:
            self.in_flight_count += 1


@final
class RetryNow(Collector):
    """Makes each delayed or scheduled match ready, unless a full queue would drop a message."""

    def __init__(self) -> None:
        self.count = 0
        self.ids: list[str] = []
        # Whether any of them is a Celery task whose `eta` is in the future.
        self.has_early_task = False
        self.has_found_no_room = False

    @override
    def add(self, match: Match) -> None:
        if release_would_displace(match.line.queue, match.message.body_bytes()):
            self.has_found_no_room = True
        elif self._make_ready(match):
            self.count += 1
            self.has_early_task |= eta_of(match.message) > match.line.queue.context.system_ms()
            if self.count <= IDS_MAX:
                self.ids += _ids_of(match.message)

    def _make_ready(self, match: Match) -> bool:
        queue, index = match.line.queue, match.position[1]
        schedule, retries = queue.find(Schedule), retries_of(queue)
        if match.state == SCHEDULED:
            return schedule is not None and schedule.release(match.line, index)
        entry = None if retries is None else retries.take_by_index(match.line.id, index)
        if entry is not None:
            queue.make_ready([entry])
        return entry is not None


def _ids_of(message: Message) -> list[str]:
    """Return the id by which an operator knows a message, if it has one."""
    header = message.header
    task_id = (headers_of(header) or {}).get(TASK_ID_HEADER)
    ids = [task_id, property_text(header, MESSAGE_ID), property_text(header, CORRELATION_ID)]
    return [each[:ID_LENGTH_MAX] for each in ids if isinstance(each, str) and each][:1]
