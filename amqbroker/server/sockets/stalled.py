"""Detects clients that have stopped reading their pending output.

After `limits.send_timeout_s` such a client is disconnected, even if it still sends heartbeats, and
its unacknowledged messages are requeued.
"""

from typing import Final, final

import anyio

from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import paced
from amqbroker.server.sockets.tcp_info import bytes_acknowledged, has_unsent_output

# The number of checks per `limits.send_timeout_s`.
CHECKS_PER_TIMEOUT: Final = 6


@final
class StallDetector:
    """Polls all connections for stalled output, so that sending a message needs no timer."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        # For each connection with unsent output, by id: the number of bytes that the peer's TCP
        # stack has acknowledged, and the time at which that number last changed.
        self._send_progress: dict[int, tuple[int, float]] = {}

    async def run(self) -> None:
        """Check for stalled connections periodically, until cancelled."""
        broker = self._runner.node.broker
        while True:
            timeout_s = broker.config.limits.send_timeout_s
            await anyio.sleep((timeout_s or 30) / CHECKS_PER_TIMEOUT)
            if timeout_s := broker.config.limits.send_timeout_s:
                await self._check(timeout_s)

    async def _check(self, timeout_s: int) -> None:
        progress: dict[int, tuple[int, float]] = {}
        async for connection in paced(list(self._runner.connections.values())):
            transport = connection.transport()
            if transport is None or not has_unsent_output(transport):
                continue
            now, connection_id = self._runner.now, connection.id
            acknowledged = bytes_acknowledged(transport)
            before = self._send_progress.get(connection_id)
            since = before[1] if before is not None and before[0] == acknowledged > 0 else now
            progress[connection_id] = (acknowledged, since)
            if now - since >= timeout_s:
                self._runner.on_client_stalled(connection_id, now - since)
        self._send_progress = progress
