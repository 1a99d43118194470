"""Runs the handlers of the commands that change definitions on a draft."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Final, cast, final

from amqbroker.commands.body_memory import BodyMemory
from amqbroker.commands.forwarded_options import first_unknown_option
from amqbroker.commands.handlers.access import AccessCommands
from amqbroker.commands.handlers.definitions import DefinitionsCommands
from amqbroker.commands.handlers.links import LinkCommands
from amqbroker.commands.handlers.queues import QueueCommands
from amqbroker.commands.handlers.topology import TopologyCommands
from amqbroker.commands.registry import Arguments, Commands, On, Result
from amqbroker.core.broker import Broker
from amqbroker.core.older_nodes import unsupported_reason
from amqbroker.core.topology.checks import check_queue_limit
from amqbroker.errors import AmqpError
from amqbroker.management.errors import (
    BAD_ARGUMENT,
    REFUSED,
    ManagementError,
    invalid_request_error,
)
from amqbroker.management.plans.draft import Draft
from amqbroker.management.plans.plan import Step
from amqbroker.releases import OLDEST_PEER_RELEASE
from amqbroker.runtime.scheduler import MustWait
from amqbroker.server.auth.checks import repeat_until_authorized
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import collect

# The commands that have a plan, besides those that run on the controller.
ALSO_PLANNED: Final = ("delete_queue", "purge_queue", "trace_off", "trace_on")


@final
class Rehearsal:
    """Takes the place of the handlers' `Runner`. It has no way to reach the real broker."""

    def __init__(self, draft: Draft) -> None:
        self.node = SimpleNamespace(broker=draft.broker, relay=None)
        self.running_imports = 0
        self._draft = draft
        self._commands = Commands()
        runner = cast("Runner", self)
        QueueCommands(runner, self._commands, BodyMemory(runner))
        for handlers in (AccessCommands, TopologyCommands, DefinitionsCommands, LinkCommands):
            handlers(runner, self._commands)

    def check(self, step: Step) -> Step:
        """Return a step with all its arguments. Raise ManagementError if it cannot be planned."""
        name = step.command
        command = self._commands[name] if name in self._commands.names() else None
        if command is None or not (command.on is On.CONTROLLER or name in ALSO_PLANNED):
            text = f"{name[:64]} has no plan: only changes of definitions and purges have one"
            raise ManagementError(BAD_ARGUMENT, text)
        arguments: Arguments = command.check(step.arguments)
        # The draft is in no cluster, so it would accept what an older node prevents.
        cluster = self._draft.real.cluster
        option = first_unknown_option(name, arguments, OLDEST_PEER_RELEASE)
        if reason := unsupported_reason(cluster, OLDEST_PEER_RELEASE + 1 if option else 0):
            raise ManagementError(REFUSED, f"{option}: {reason}")
        if cluster is not None and (reason := cluster.why_too_old(command.since)):
            raise ManagementError(REFUSED, f"{name}: {reason}")
        return Step(name, arguments)

    async def run(self, step: Step) -> Result:
        """Run a step that `check` has returned. Raises ManagementError as the real command does."""
        result = await self._commands.run_locally(*step.copy())
        await self.wait_signal(None)
        assert isinstance(result, dict), step.command
        return result

    def check_queue_limits(self) -> None:
        """Raise ManagementError if the new queues and those that the draft lacks are too many."""
        for planned in self._draft.broker.vhosts.values():
            try:
                if name := self._draft.newest_queue(planned):
                    check_queue_limit(planned, name, self._draft.missing_queue_count(planned))
            except AmqpError as error:
                raise invalid_request_error(error) from None

    # The methods of `Runner`.

    def administer[T](self, action: Callable[[Broker], T]) -> T:
        return action(self._draft.broker)

    async def administer_across_turns[T](self, action: Callable[[Broker], T]) -> T:
        async def attempt() -> T:
            while True:
                try:
                    return self.administer(action)
                except MustWait:
                    await self.wait_signal(None)

        return await repeat_until_authorized(attempt)

    async def wait_signal(self, _signal: object) -> None:
        await collect(self._draft.run_jobs())
        await asyncio.sleep(0)

    async def wait_durable(self, _position: int) -> None:
        pass
