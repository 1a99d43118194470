"""Runs control commands on behalf of HTTP handlers, so that the API and the CLI behave alike.

In a cluster, each command is forwarded to the node that must execute it.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from copy import copy
from itertools import chain
from typing import Any, Final, final

from amqbroker.api.auth.access import MONITORING, has_tag, may_view_contents
from amqbroker.api.http import ApiError, Item, Request, bad_request, not_authorised, not_found
from amqbroker.api.pacing import Pacer
from amqbroker.commands.coverage import report_hidden_vhosts
from amqbroker.commands.registry import FAILED, Commands, Result, Rows
from amqbroker.core.broker import Broker
from amqbroker.management.errors import (
    ACCESS_REFUSED,
    NO_SUCH_USER,
    NOT_FOUND,
    ManagementError,
    leader_changed_error,
)
from amqbroker.management.listings.listing import Batch
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import paced

# The command error codes that map to 404.
NOT_FOUND_CODES: Final = (NOT_FOUND, NO_SUCH_USER)
HTTP_UNAVAILABLE: Final = 503
# How long `run_on_leader` waits for a queue's next leader, and how often it tries.
LEADER_WAIT_S: Final = 10.0
LEADER_POLL_S: Final = 0.05
# These listings scan the whole node even for one virtual host. For a user of more than SCANS_MAX
# virtual hosts, they run once, with these arguments, and their rows are filtered.
SCANNING_COMMANDS: Final[dict[str, Item]] = {
    "list_links": {},
    "list_queue_values": {"count": 0},
}
SCANS_MAX: Final = 16


type Run = Callable[[str, Mapping[str, object]], Awaitable[Result | Rows]]


@final
class Api:
    """Gives request handlers access to the broker and its commands."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self.runner = runner
        self.pacer = Pacer()
        # `routes.find`, which the handlers cannot import.
        self.find_route: Callable[[list[str], str], tuple[Any, dict[str, str], object]] | None = (
            None
        )
        # If this is a list, `run` only adds its command to it.
        self.recorded: list[tuple[str, Item]] | None = None
        self._commands = commands
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def broker(self) -> Broker:
        return self.runner.node.broker

    def recording(self) -> Api:
        """Return an `Api` that records the commands of a handler instead of running them."""
        recorder = copy(self)
        recorder.recorded = []
        return recorder

    async def run(self, command: str, **arguments: object) -> Item:
        """Run a command that returns a single object. Raises ApiError."""
        if self.recorded is not None:
            self.recorded.append((command, arguments))
            return defaultdict(list)
        try:
            result = await self._commands.run(command, arguments)
        except ManagementError as error:
            raise to_api_error(error) from None
        assert not isinstance(result, Rows), command
        return result

    async def run_on_leader(self, command: str, **arguments: object) -> Item:
        """Like `run`, but repeat a command while its queue is moving to another leader."""
        deadline = self.runner.loop.time() + LEADER_WAIT_S
        while True:
            try:
                return await self.run(command, **arguments)
            except ApiError as error:
                if not is_leader_change(error, arguments) or self.runner.loop.time() >= deadline:
                    raise
            await asyncio.sleep(LEADER_POLL_S)

    def run_in_background(self, command: str, **arguments: object) -> None:
        """Call `run_on_leader` in the background, ignoring its result and any ApiError."""

        async def run() -> None:
            with suppress(ApiError):
                await self.run_on_leader(command, **arguments)

        task = self.runner.loop.create_task(run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def listing(self, command: str, **arguments: object) -> Rows:
        """Run a listing command. Raises ApiError."""
        return await _listing(self._commands.run, command, arguments)

    async def local_listing(self, command: str, **arguments: object) -> Rows:
        """Run a listing command on this node only. Raises ApiError."""
        return await _listing(self._commands.run_locally, command, arguments)

    async def iter_rows(self, command: str, **arguments: object) -> Iterator[Item]:
        """Run a listing command and return its rows as a lazy iterator of dicts. Raises ApiError.

        Consume a potentially long result through `pacer`, to avoid blocking the event loop.
        """
        return _rows_as_dicts(await _listing(self._commands.run, command, arguments))

    async def iter_local_rows(self, command: str, **arguments: object) -> Iterator[Item]:
        """Run a listing command on this node only, and return a lazy iterator of its rows."""
        return _rows_as_dicts(await _listing(self._commands.run_locally, command, arguments))

    async def rows(self, command: str, **arguments: object) -> list[Item]:
        """Run a listing command and return all rows as a list. Use this only for short results."""
        return await self.pacer.collect(await self.iter_rows(command, **arguments))

    def visible_vhosts(self, request: Request) -> list[str]:
        """Return the virtual host that the request path names, or all that the user may view."""
        if named := request.path_param("vhost"):
            return [named]
        if has_tag(request.user):
            return list(self.broker.vhosts)
        names = [name for name in self.broker.vhosts if may_view_contents(request.user, name)]
        # Other users must not learn that further virtual hosts exist.
        if has_tag(request.user, MONITORING):
            report_hidden_vhosts(len(self.broker.vhosts) - len(names))
        return names

    async def iter_visible_rows(
        self, command: str, request: Request, **arguments: object
    ) -> Iterator[Item]:
        """Run a listing command and return a lazy iterator of the rows that the user may view.

        If the request path names a virtual host, only that virtual host's rows are returned.
        """
        listings = await self.visible_listings(command, request, arguments)
        return chain.from_iterable(map(_rows_as_dicts, listings))

    async def visible_listings(self, command: str, request: Request, arguments: Item) -> list[Rows]:
        """Run a listing command for the virtual hosts that the user may view."""
        vhosts = self.visible_vhosts(request)
        if not request.path_param("vhost") and len(vhosts) == len(self.broker.vhosts):
            vhosts = [""]
        run = self._commands.run
        if len(vhosts) == 1:
            return [await _listing(run, command, {"vhost": vhosts[0], **arguments})]
        if command == "list_consumers":
            # This listing scans the whole node too, but can skip the other virtual hosts itself.
            where = {**arguments.get("where", {}), "vhost": vhosts}
            return [await _listing(run, command, {**arguments, "where": where})]
        if command in SCANNING_COMMANDS and len(vhosts) > SCANS_MAX:
            listing = await _listing(run, command, arguments | SCANNING_COMMANDS[command])
            at, visible = listing.columns.index("vhost"), set(vhosts)
            rows = (row if row[at] in visible else None for row in _rows_as_lists(listing))
            return [Rows(listing.columns, iter(await self.pacer.collect(rows)))]
        return [
            await _listing(run, command, {"vhost": vhost, **arguments})
            async for vhost in paced(vhosts)
            # Skip a virtual host that was deleted during a pause.
            if vhost in self.broker.vhosts
        ]


def is_leader_change(error: ApiError, arguments: Item) -> bool:
    """Return whether a command failed because its queue is moving to another leader."""
    return error.reason == leader_changed_error(str(arguments["name"])).text


async def _listing(run: Run, command: str, arguments: Item) -> Rows:
    try:
        result = await run(command, arguments)
    except ManagementError as error:
        raise to_api_error(error) from None
    assert isinstance(result, Rows), command
    return result


def _rows_as_lists(result: Rows) -> Iterator[list[object]]:
    try:
        yield from result.rows
    except ManagementError as error:
        raise to_api_error(error) from None


def batches_of(result: Rows) -> Iterator[Batch]:
    """Yield the batches of a listing. Raises ApiError."""
    try:
        yield from result.batches
    except ManagementError as error:
        raise to_api_error(error) from None


def _rows_as_dicts(result: Rows) -> Iterator[Item]:
    columns = result.columns
    return (dict(zip(columns, row, strict=True)) for row in _rows_as_lists(result))


def to_api_error(error: ManagementError) -> ApiError:
    """Convert a command error into an HTTP error."""
    if error.code in NOT_FOUND_CODES:
        return not_found(plain=error.plain_text)
    if error.code == ACCESS_REFUSED:
        return not_authorised(error.text)
    if error.retryable:
        return ApiError(HTTP_UNAVAILABLE, "unavailable", error.text, Retry_After="1")
    if error.code == FAILED:
        return ApiError(500, "internal_error", error.text)
    return bad_request(error.text, error.plain_text)
