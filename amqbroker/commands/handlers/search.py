"""Commands that find and count messages (see management/search/).

`search_messages` and `count_messages` run on the node that receives them, and call `search_queue`
on the leader of each queue in turn. No node keeps any state between two calls: each response has a
cursor from which the next request continues, so a client cancels a search by not continuing it.
"""

import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing, suppress
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple, final

from amqbroker.auth.permissions import EXCHANGE, QUEUE, READ
from amqbroker.auth.users import User
from amqbroker.commands.registry import Commands, On, Result, Rows
from amqbroker.commands.searching import find_delay_queue, parse_selection, pause, run_search
from amqbroker.core.broker import Broker
from amqbroker.core.topology.delay_queues import is_shared
from amqbroker.management.access.users import find_user
from amqbroker.management.actions import find_queue
from amqbroker.management.errors import BAD_ARGUMENT, NOT_FOUND, ManagementError, check_range
from amqbroker.management.listings.connections import client_description
from amqbroker.management.listings.down_queues import DOWN
from amqbroker.management.lookup import find_vhost
from amqbroker.management.search.collectors import END, START, Counter, FirstMatches, Position
from amqbroker.management.search.results import describe
from amqbroker.management.search.walk import PROBLEMS_MAX, Search
from amqbroker.queues.queue import Queue
from amqbroker.queues.states import ALL
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import collect, paced

DEFAULT_RESULTS: Final = 100
RESULTS_MAX: Final = 1000
DEFAULT_BODY_BYTES: Final = 16 * 1024
BODY_BYTES_MAX: Final = 1024 * 1024
# A response ends early once its messages have about this size.
PAGE_BYTES_MAX: Final = 2 * 1024 * 1024
# The number of steps after which `search_queue` responds, about a quarter of a second.
STEPS_PER_CALL: Final = 200


class Place(NamedTuple):
    """A queue to search. Places sort in the order in which a message passes through them: the delay
    queues of each exchange, from the longest delay to the shortest, and then the other queues.
    """

    is_queue: bool
    # The name of the queue, or of the delay queue's exchange.
    owner: str
    negated_ttl_ms: int = 0
    node: str = ""
    name: str = ""


FIRST_PLACE: Final = Place(False, "", -ALL)


@final
class SearchCommands:
    """The commands for searches."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self._commands = commands
        commands.add(On.NAMED_NODE, self.search_messages)
        commands.add(On.NAMED_NODE, self.count_messages)
        commands.add(On.LEADER, self.search_queue)
        commands.add(On.NAMED_NODE, self.search_delay_queue)

    async def search_messages(
        self,
        vhost: str,
        name: str = "",
        exchange: str = "",
        where: Mapping[str, object] = {},
        count: int = DEFAULT_RESULTS,
        body_bytes_max: int = DEFAULT_BODY_BYTES,
        cursor: str = "",
        time_limit_ms: int = 0,
        user: str = "",
    ) -> Result:
        """Find messages in the queue `name`, in a delayed exchange, or in a whole virtual host."""
        check_range("count", count, 1, RESULTS_MAX)
        check_range("body_bytes_max", body_bytes_max, 0, BODY_BYTES_MAX)
        tour = Tour(self._runner, self._commands, vhost, name, exchange, cursor, user)
        arguments = {"where": where, "count": count, "body_bytes_max": body_bytes_max}
        messages: list[dict[str, Any]] = []
        size = 0
        async with aclosing(tour.responses(arguments, time_limit_ms)) as responses:
            async for response in responses:
                messages += response["messages"]
                size += response["bytes"]
                arguments["count"] = count - len(messages)
                if len(messages) == count or size >= PAGE_BYTES_MAX:
                    break
        await self._name_remote_clients(messages)
        return {"messages": messages, **tour.progress()}

    async def count_messages(
        self,
        vhost: str,
        by: str,
        name: str = "",
        exchange: str = "",
        where: Mapping[str, object] = {},
        cursor: str = "",
        time_limit_ms: int = 0,
        user: str = "",
    ) -> Result:
        """Count the messages that `search_messages` would find, by a header or another value."""
        counter = Counter(by)
        tour = Tour(self._runner, self._commands, vhost, name, exchange, cursor, user)
        async for response in tour.responses({"where": where, "by": by}, time_limit_ms):
            for group in response["groups"]:
                counter.add_group(group["value"], group["messages"], group["bytes"])
            counter.other_count += response["other"]
        return {"groups": counter.groups(), "other": counter.other_count, **tour.progress()}

    async def search_queue(
        self,
        vhost: str,
        name: str,
        where: Mapping[str, object] = {},
        by: str = "",
        count: int = DEFAULT_RESULTS,
        body_bytes_max: int = DEFAULT_BODY_BYTES,
        start: str = "",
    ) -> Result:
        """Search one queue for a limited number of steps. With `by`, count the matches."""
        queue = find_queue(self._runner.node.broker, vhost, name)
        return await self._search(queue, where, by, count, body_bytes_max, start)

    async def search_delay_queue(
        self,
        vhost: str,
        name: str,
        where: Mapping[str, object] = {},
        by: str = "",
        count: int = DEFAULT_RESULTS,
        body_bytes_max: int = DEFAULT_BODY_BYTES,
        start: str = "",
    ) -> Result:
        """Search one of this node's delay queues, as `search_queue` does."""
        queue = find_delay_queue(self._runner.node.broker, vhost, name)
        return await self._search(queue, where, by, count, body_bytes_max, start)

    async def _search(
        self,
        queue: Queue,
        where: Mapping[str, object],
        by: str,
        count: int,
        body_bytes_max: int,
        start: str,
    ) -> Result:
        check_range("count", count, 1, RESULTS_MAX)
        check_range("body_bytes_max", body_bytes_max, 0, BODY_BYTES_MAX)
        broker = self._runner.node.broker
        counter = Counter(by, broker.config.dead_letters.published_history) if by else None
        # One more match than requested shows where the next page starts, and whether there is one.
        first = FirstMatches(count + 1, body_bytes_max, PAGE_BYTES_MAX)
        selection, position = parse_selection(where), _parse_position(start)
        search = Search(broker, queue, selection, counter or first, position, STEPS_PER_CALL)
        await run_search(self._runner, search)
        result: Result = {"examined": search.examined_count, "problems": search.problems}
        end = min(search.end, first.bound)
        if counter is not None:
            result.update(groups=counter.groups(), other=counter.other_count)
        else:
            matches = [match for match in first.matches if match.position < end]
            messages = await collect(describe(broker, match, body_bytes_max) for match in matches)
            result.update(messages=messages, bytes=sum(map(first.size_of, matches)))
        return {**result, "next": "" if end == END else ".".join(map(str, end))}

    async def _name_remote_clients(self, messages: list[dict[str, Any]]) -> None:
        """Fill in the names of the clients that are not connected to their queue's leader."""
        holders = [each["holder"] for each in messages if each["holder"]]
        names = list({each["connection"]: True for each in holders if not each["client"]})
        if not names:
            return
        columns = ["name", "user_provided_name", "client_properties"]
        with suppress(ManagementError):
            rows: Any = await _rows(
                self._commands, "list_connections", columns=columns, names=names
            )
            clients = {name: client_description(*rest) for name, *rest in rows.rows}
            for holder in holders:
                holder["client"] = holder["client"] or clients.get(holder["connection"], "")


@final
class Tour:
    """The part of a search that one request performs: a sequence of calls to the queues' leaders.

    With `user`, the queues and exchanges that this user may not read are skipped and counted.
    """

    def __init__(
        self,
        runner: Runner,
        commands: Commands,
        vhost: str,
        name: str,
        exchange: str,
        cursor: str,
        user: str,
    ) -> None:
        """Raise ManagementError if the cursor is invalid or a named object does not exist."""
        broker = runner.node.broker
        self._runner = runner
        self._commands = commands
        self._vhost = find_vhost(broker, vhost)
        self._name = name
        self._exchange = exchange
        if name and exchange:
            raise ManagementError(BAD_ARGUMENT, "give either a queue or an exchange, not both")
        if name:
            find_queue(broker, vhost, name)
        if exchange:
            check_is_delayed(broker, vhost, exchange)
        self._user = find_user(broker, user) if user else None
        # Where the search continues. The place is None at the end.
        self._place: Place | None
        self._place, self._start = _parse_cursor(cursor)
        self._examined_count = 0
        self._total_count = 0
        self._unreadable: dict[tuple[bool, str], bool] = {}
        self._problems: dict[str, bool] = {}

    def progress(self) -> Result:
        """Return the fields of the response that describe the progress."""
        cursor = json.dumps([self._place, self._start]).encode()
        problems = list(islice(self._problems, PROBLEMS_MAX))
        if len(self._problems) > PROBLEMS_MAX:
            problems.append(f"and {len(self._problems) - PROBLEMS_MAX:,} more")
        return {
            "examined": self._examined_count,
            "total": self._total_count,
            "unreadable": len(self._unreadable),
            "unreadable_names": [name for _, name in islice(self._unreadable, PROBLEMS_MAX)],
            "problems": problems,
            "cursor": None if self._place is None else urlsafe_b64encode(cursor).decode(),
        }

    async def responses(
        self, arguments: Mapping[str, object], time_limit_ms: int
    ) -> AsyncGenerator[dict[str, Any]]:
        """Yield the response of each call. The caller may change `arguments` between two calls."""
        check_range("time_limit_ms", time_limit_ms, 0, ALL)
        where = arguments["where"]
        assert isinstance(where, Mapping), where
        # Reject a bad filter even if there is no queue to search.
        parse_selection(where)
        delayed = await self._list_delay_queues()
        queues = await self._list_queues()
        self._total_count = sum(delayed.values()) + sum(queues.values())
        if delayed and self._place is not None and not self._place.is_queue:
            # Listed again at the end of the delay queues, whose messages may enter any queue.
            queues = {Place(True, ""): 0}
        deadline = self._runner.now + (time_limit_ms or ALL) / 1000
        remaining = self._from_cursor(delayed, queues)
        while remaining:
            place = remaining[-1]
            response = await self._call(place, arguments) if place.name else None
            self._start = "" if response is None else response["next"]
            if not self._start:
                remaining.pop()
                if not place.is_queue:
                    later = [each for each in await self._list_delay_queues() if each > place]
                    remaining = sorted([*later, *queues], reverse=True)
                elif not place.name:
                    remaining = sorted(await self._list_queues(), reverse=True)
            self._place = remaining[-1] if remaining else None
            if response is not None:
                yield response
            if self._runner.now >= deadline:
                return
        self._place = None

    def _from_cursor(self, *places: dict[Place, int]) -> list[Place]:
        """Return the places that are still to be searched, the next one last."""
        assert self._place is not None
        found = [place for each in places for place in each if place >= self._place]
        if self._place not in found:
            self._start = ""
        return sorted(found, reverse=True)

    async def _call(self, place: Place, arguments: Mapping[str, object]) -> dict[str, Any] | None:
        """Search a place. Return None if that fails, which is an error only for a named queue."""
        command = "search_queue" if place.is_queue else "search_delay_queue"
        given = {"vhost": self._vhost.name, "name": place.name, "start": self._start, **arguments}
        try:
            response: Any = await self._commands.run(command, given, place.node)
        except ManagementError as error:
            if self._name or error.code == BAD_ARGUMENT:
                raise
            if error.code != NOT_FOUND:
                self._report(place, error.text)
            return None
        finally:
            await pause(self._runner)
        self._examined_count += response["examined"]
        for problem in response["problems"]:
            self._report(place, problem)
        # The permission may have been revoked since the queues were listed.
        return response if await self._may_read(place) else None

    def _report(self, place: Place, problem: str) -> None:
        kind = "queue" if place.is_queue else "exchange"
        self._problems[f"{kind} '{place.owner}' was not searched completely: {problem}"] = True

    async def _list_queues(self) -> dict[Place, int]:
        """Return the queues to search, each with its number of messages."""
        if self._exchange:
            return {}
        columns, name = ["name", "messages", "state", "exclusive"], self._name or None
        listed = await _rows(
            self._commands, "list_queues", columns=columns, vhost=self._vhost.name, name=name
        )
        places: dict[Place, int] = {}
        rows: Any = listed.rows
        async for name, count, state, is_exclusive in paced(rows):
            place = Place(True, name, name=name)
            if is_exclusive and count and self._user is not None:
                self._unreadable[True, name] = True
            elif (count or state == DOWN) and await self._may_read(place):
                places[place] = count or 0
        return places

    async def _list_delay_queues(self) -> dict[Place, int]:
        """Return the delay queues to search, each with its number of messages."""
        exchanges = self._vhost.exchanges.values()
        names = [self._exchange] if self._exchange else [e.name for e in exchanges if e.delays]
        if self._name or not names:
            return {}
        try:
            listed = await list_delay_queues(self._runner, self._commands, self._vhost.name)
        except ManagementError as error:
            if self._exchange:
                raise
            self._problems[f"delayed exchanges were not searched: {error.text}"] = True
            return {}
        places: dict[Place, int] = {}
        for place, count in listed.items():
            if place.owner in names and count != 0 and await self._may_read(place):
                places[place] = count or 0
        return places

    async def _may_read(self, place: Place) -> bool:
        if self._user is None:
            return True
        check = partial(_has_read_permission, self._user, self._vhost.name, place)
        is_allowed = await self._runner.administer_across_turns(check)
        if not is_allowed:
            self._unreadable[place.is_queue, place.owner] = True
        return is_allowed


def _has_read_permission(user: User, vhost: str, place: Place, _broker: Broker) -> bool:
    return user.has_permission(READ, QUEUE if place.is_queue else EXCHANGE, place.owner, vhost)


def check_is_delayed(broker: Broker, vhost: str, name: str) -> None:
    """Raise ManagementError unless the named exchange is a delayed-message exchange."""
    exchange = find_vhost(broker, vhost).exchanges.get(name)
    if exchange is None:
        raise ManagementError(NOT_FOUND, f"there is no exchange '{name}' in vhost '{vhost}'")
    if not exchange.delays:
        text = f"exchange '{name}' holds no messages, because it is not a delayed-message exchange"
        raise ManagementError(BAD_ARGUMENT, text)


async def list_delay_queues(
    runner: Runner, commands: Commands, vhost: str
) -> dict[Place, int | None]:
    """Return the delay queues of all nodes, each with its number of messages.

    The number is None for a queue without a leader. A call to such a queue fails.
    """
    listed: Any = (await _rows(commands, "list_delay_queues", only_vhost=vhost)).rows
    places: dict[Place, int | None] = {
        Place(False, exchange, -ttl_ms, node, name): count
        for own_vhost, name, exchange, _, count, ttl_ms, node in listed
        if own_vhost == vhost
    }
    names = {place.name for place in places}
    for (exchange, ttl_ms), queue in find_vhost(runner.node.broker, vhost).delay_queues.items():
        if queue.name not in names and is_shared(queue.name):
            places[Place(False, exchange, -ttl_ms, "", queue.name)] = None
    return places


async def _rows(commands: Commands, command: str, **arguments: object) -> Rows:
    response = await commands.run(command, arguments)
    assert isinstance(response, Rows), command
    return response


def _bad_cursor() -> ManagementError:
    return ManagementError(BAD_ARGUMENT, "the cursor is not one that a search has returned")


def _parse_cursor(cursor: str) -> tuple[Place, str]:
    if not cursor:
        return FIRST_PLACE, ""
    try:
        fields, start = json.loads(urlsafe_b64decode(cursor))
        place = Place(*fields)
    except ValueError, TypeError, RecursionError:
        raise _bad_cursor() from None
    if list(map(type, [*place, start])) != list(map(type, [*FIRST_PLACE, ""])):
        raise _bad_cursor()
    return place, start


def _parse_position(text: str) -> Position:
    if not text:
        return START
    try:
        line, index, serial = map(int, text.split("."))
    except ValueError:
        raise _bad_cursor() from None
    if not 0 <= index < ALL:
        raise _bad_cursor()
    return line, index, serial
