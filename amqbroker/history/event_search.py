"""Finds the newest events that match a filter, in a node's files and among its unwritten events."""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import aclosing
from typing import Any, Final, final

import msgspec

from amqbroker.auth.users import ADMINISTRATOR
from amqbroker.history.blocks import stored_blocks
from amqbroker.history.event_log import EventLog
from amqbroker.history.store import EVENTS, ROUTINE, HistoryStore
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.server.loop.time_slices import collect
from amqbroker.store.encryption.keyring import FileCipher
from amqbroker.text.patterns import Pattern, PatternError

EVENT_COLUMNS: Final = (
    *("id", "timestamp", "node", "action", "vhost", "name", "queues", "user", "via", "address"),
    *("details", "routine"),
)
# The fields in which `text` is looked for. The address is not among them, because some users may
# not see it.
SEARCHED: Final = ("action", "vhost", "name", "queues", "user", "node", "details")
# The actions that delete a queue without naming it.
DELETES_ALL_QUEUES: Final = "delete_vhost"
# The words in the names of actions on exchanges.
EXCHANGE_WORDS: Final = frozenset(("exchange", "bind", "unbind", "scheduled"))

type Record = dict[str, Any]


class EventFilter(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The conditions that an event must meet. The defaults match every event.

    `related` adds the events of nodes, links and policies to those of `queue`. An event must
    contain each word of `text`, or one of a word's alternatives, which `|` separates. `before` is
    an event's id. `tags` and `vhosts` are the rights of the user who asks.
    """

    vhost: str = ""
    queue: str = ""
    related: bool = False
    action: str = ""
    user: str = ""
    text: str = ""
    routine: bool = True
    since_ms: int = 0
    until_ms: int = 0
    before: str = ""
    tags: list[str] | None = None
    vhosts: list[str] | None = None

    def matches(self, event: Record) -> bool:
        return (
            self._is_visible(event)
            and self._is_about_subject(event)
            and self.since_ms <= event["timestamp"] <= (self.until_ms or event["timestamp"])
            and (not self.before or event["id"] < self.before)
            and self.action in ("", event["action"])
            and self.user in ("", event["user"])
            and (self.routine or not event["routine"])
            and (not self.text or contains_text(event, self.text))
        )

    def latest_s(self) -> float:
        """Return a time after which no event matches."""
        cursor = self.before.partition("-")[0]
        before_ms = int(cursor) if cursor.isdecimal() and len(cursor) < len(self.before) else 0
        return min(filter(None, (self.until_ms, before_ms)), default=float("inf")) / 1000

    def hints(self) -> list[list[bytes]]:
        """Return groups of text. A matching event contains one of each group, in lower case."""
        groups = [[json.dumps(each)] for each in (self.action, self.user) if each]
        if self.queue:
            general = ['"queues":[]'] if self.related else []
            groups.append([json.dumps(self.queue), DELETES_ALL_QUEUES, *general])
        for choices in _words(self.text)[:3]:
            # The stored text escapes other characters.
            plain = [re.search(r"[a-z0-9_.-]+|$", each) for each in choices]
            groups.append([found[0] for found in plain if found])
        return [[each.lower().encode() for each in group] for group in groups]

    def _is_visible(self, event: Record) -> bool:
        has_tag = self.tags is None or event["tag"] in self.tags
        return has_tag and (self.vhosts is None or event["vhost"] in ("", *self.vhosts))

    def _is_about_subject(self, event: Record) -> bool:
        if self.related and not event["queues"] and event["tag"] != ADMINISTRATOR:
            is_near = not self.vhost or event["vhost"] in ("", self.vhost)
            return is_near and _may_affect(event, self.queue)
        if self.vhost not in ("", event["vhost"]):
            return False
        return self.queue in ("", *event["queues"]) or event["action"] == DELETES_ALL_QUEUES


def parse_filter(where: Mapping[str, object]) -> EventFilter:
    """Validate a filter. Raises ManagementError."""
    try:
        found = msgspec.convert(where, EventFilter)
    except (msgspec.ValidationError, UnicodeError) as error:
        raise ManagementError(BAD_ARGUMENT, f"invalid event filter: {error}") from None
    if max(abs(found.since_ms), abs(found.until_ms)) >> 63 or len(found.before) > 64:
        raise ManagementError(BAD_ARGUMENT, "invalid event filter: a time is out of range")
    return found


def _may_affect(event: Record, queue: str) -> bool:
    """Return whether an event that names no queue may concern this one."""
    words = event["action"].split("_")
    if "policy" in words and "pattern" in event["details"]:
        try:
            return Pattern(str(event["details"]["pattern"])).matches(queue)
        except PatternError:
            return False
    return EXCHANGE_WORDS.isdisjoint(words)


def _words(text: str) -> list[list[str]]:
    return [word.split("|") for word in text.lower().split()]


def contains_text(event: Record, text: str) -> bool:
    """Return whether an event satisfies the field `text` of a filter."""
    searched = json.dumps([event[field] for field in SEARCHED], ensure_ascii=False).lower()
    return all(any(each in searched for each in choices) for choices in _words(text))


@final
class EventSearch:
    """One search, which keeps the newest `count` matches."""

    def __init__(self, wanted: EventFilter, count: int) -> None:
        self._filter = wanted
        self._count = count
        self._found: dict[str, Record] = {}
        # Older events than this cannot be among the results.
        self._since_s = wanted.since_ms // 1000
        self._hints = wanted.hints()

    async def run(self, store: HistoryStore, unwritten: EventLog) -> list[Record]:
        """Return the matches, newest first."""
        self._since_s = max(self._since_s, store.now_s() - store.limits(EVENTS).age_s_max)
        # Look at the unwritten events first, because they move to the files meanwhile.
        lines = [line.text for pending in unwritten.pending.values() for line in pending]
        await collect(map(self._scan_text, lines))
        for log in (EVENTS, ROUTINE) if self._filter.routine else (EVENTS,):
            async with aclosing(store.read(log, self._since_s, is_newest_first=True)) as contents:
                async for data in contents:
                    await self._scan_file(data, store.cipher(log))
        return newest(self._found.values(), self._count)

    async def _scan_file(self, data: bytes, cipher: FileCipher | None) -> None:
        blocks = await collect(stored_blocks(data))
        latest_s = self._filter.latest_s()

        def steps() -> Iterator[None]:
            for stored in reversed(blocks):
                if stored.info.end_s >= self._since_s and stored.info.start_s <= latest_s:
                    block = stored.decode(cipher)
                    self._scan_text(b"" if block is None else block.text)
                yield None

        await collect(steps())

    def _scan_text(self, text: bytes) -> None:
        for line in text.split(b"\n")[1:] if self._may_match(text) else ():
            event = self._parse_match(line) if self._may_match(line) else None
            if event is not None:
                self._found[event["id"]] = event
        if len(self._found) >= 2 * self._count:
            kept = newest(self._found.values(), self._count)
            self._found = {event["id"]: event for event in kept}
            self._since_s = kept[-1]["timestamp"] // 1000

    def _may_match(self, text: bytes) -> bool:
        """Rule out most events without parsing them, which is the expensive step."""
        lower = text.lower()
        return all(any(hint in lower for hint in group) for group in self._hints)

    def _parse_match(self, line: bytes) -> Record | None:
        """Return the event in a line if it matches. A malformed line does not match."""
        try:
            event = json.loads(line)
            is_recent = event["timestamp"] // 1000 >= self._since_s
            if is_recent and isinstance(event["id"], str) and self._filter.matches(event):
                return {column: event[column] for column in EVENT_COLUMNS}
        except ValueError, KeyError, TypeError, RecursionError:
            pass
        return None


def newest(events: Iterable[Record], count: int) -> list[Record]:
    """Return the newest `count` distinct events, newest first."""
    by_id = {event["id"]: event for event in events}
    return [by_id[key] for key in sorted(by_id, reverse=True)[:count]]
