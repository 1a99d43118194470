"""Spreads the cleanup of many closed sockets over several iterations of the event loop."""

from collections.abc import Callable
from typing import TYPE_CHECKING, final

from amqbroker.node import Node
from amqbroker.server.sockets.pacing import TLS_COST, PacedCalls

if TYPE_CHECKING:
    from amqbroker.server.loop.runner import Runner
    from amqbroker.sessions.client import Client


@final
class Disconnects:
    """Paces disconnects, and keeps deliveries from the clients whose disconnect is waiting."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._node: Node = runner.node
        self._calls = PacedCalls(runner.loop.call_soon)

    def admit(self) -> bool:
        """Return whether this iteration has time for another disconnect. If not, the caller must
        use `defer`.
        """
        return self._calls.admit()

    def defer(self, connection_id: int, handle: Callable[[], None]) -> None:
        """Call `handle` in a later iteration. Until then, the client gets no deliveries."""
        self.suspend_deliveries(connection_id, True)
        self._calls.defer(handle)

    def suspend_deliveries(self, connection_id: int, is_suspended: bool) -> None:
        """Stop or resume deliveries to a client whose peer has disconnected."""
        client = self._node.registry.clients.get(connection_id)
        if client is not None:
            client.suspend_deliveries(is_suspended)

    def resume_deliveries(self, connection_id: int) -> None:
        """Resume deliveries to a client that was expected to end, unless it is about to close."""
        client = self._node.registry.clients.get(connection_id)
        if client is None or client.pending_commands.is_about_to_close():
            return
        client.suspend_deliveries(False)
        if client.awaits_buffer_space:
            # Taking the output unblocks the client's consumers.
            client.mark_output()
            self._runner.end_turn()

    def charge(self, client: Client) -> None:
        """Count the work of tearing down a client, beyond the one unit that `admit` has counted."""
        teardown_cost = sum([1 + len(each.consumers) for each in client.channels.values()])
        self._calls.charge(max(teardown_cost, TLS_COST if client.tls else 1) - 1)
