"""How the API reaches the broker: by the commands of the control socket, so that both do the same.

In a cluster the commands find the nodes that they are about.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from itertools import chain
from typing import Final, final

from amqbroker.admin.dispatch import NodeAwayError
from amqbroker.admin.registry import FAILED, CommandError, Commands, Result, Rows
from amqbroker.api.access import may_look_into
from amqbroker.api.http import ApiError, Item, Request, bad_request, not_authorised, not_found
from amqbroker.api.pacing import Pace
from amqbroker.core.broker import Broker
from amqbroker.management.errors import ACCESS_REFUSED, NO_SUCH_USER, NOT_FOUND, is_temporary
from amqbroker.server.runner import Runner

# Statuses of what commands refuse. Everything else is the request's fault as well.
MISSING: Final = (NOT_FOUND, NO_SUCH_USER)
UNAVAILABLE: Final = 503


Run = Callable[[str, Mapping[str, object]], Awaitable[Result | Rows]]


@final
class Api:
    """The commands and the state of one broker, for all requests."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self.runner = runner
        self.pace = Pace()
        self._commands = commands
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def broker(self) -> Broker:
        """The broker of this node."""
        return self.runner.node.broker

    async def run(self, command: str, **arguments: object) -> Item:
        """Carry out a command that answers with an object. Raises ApiError."""
        try:
            answer = await self._commands.run(command, arguments)
        except CommandError as error:
            raise refusal(error) from None
        assert not isinstance(answer, Rows), command
        return answer

    def run_later(self, command: str, **arguments: object) -> None:
        """Carry out a command that nobody waits for."""

        async def run() -> None:
            with suppress(CommandError):
                await self._commands.run(command, arguments)

        task = self.runner.loop.create_task(run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def made(self, command: str, **arguments: object) -> Iterator[Item]:
        """Carry out a command that lists; a dictionary for each row, which is made when it is
        taken: by `pace`. Raises ApiError."""
        return await self._made(self._commands.run, command, arguments)

    async def made_here(self, command: str, **arguments: object) -> Iterator[Item]:
        """Make objects like `made`, but only those of this node."""
        return await self._made(self._commands.run_here, command, arguments)

    async def rows(self, command: str, **arguments: object) -> list[Item]:
        """Make objects like `made`, all at once: for lists that are never long."""
        return await self.pace.all(await self.made(command, **arguments))

    async def _made(self, run: Run, command: str, arguments: Item) -> Iterator[Item]:
        try:
            answer = await run(command, arguments)
        except CommandError as error:
            raise refusal(error) from None
        assert isinstance(answer, Rows), command
        return _items(answer)

    async def visible(self, command: str, request: Request, **arguments: object) -> Iterator[Item]:
        """Make objects like `made`, but only those of virtual hosts that the user may look into: of
        the one in the path, or of all."""
        vhosts = [request.name("vhost")]
        if vhosts == [""]:
            vhosts = [name for name in self.broker.vhosts if may_look_into(request.user, name)]
            if len(vhosts) == len(self.broker.vhosts):
                vhosts = [""]
        found = [await self.made(command, vhost=vhost, **arguments) for vhost in vhosts]
        return chain.from_iterable(found)


def _items(answer: Rows) -> Iterator[Item]:
    try:
        for row in answer.rows:
            yield dict(zip(answer.columns, row, strict=True))
    except CommandError as error:
        raise refusal(error) from None


def refusal(error: CommandError) -> ApiError:
    """The answer for a command that was refused."""
    if error.code in MISSING:
        return not_found(plain=error.plain)
    if error.code == ACCESS_REFUSED:
        return not_authorised(error.text)
    if isinstance(error, NodeAwayError) or is_temporary(error.code, error.text):
        return ApiError(UNAVAILABLE, "unavailable", error.text, Retry_After="1")
    if error.code == FAILED:
        return ApiError(500, "internal_error", error.text)
    return bad_request(error.text, error.plain)
