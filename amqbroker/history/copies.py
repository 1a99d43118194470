"""Sends a node's blocks to other nodes, so that its history stays visible while it is down."""

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final, final

import anyio

from amqbroker.cluster.components import ClusterComponents
from amqbroker.core.broker import Broker
from amqbroker.history.blocks import Block
from amqbroker.management.errors import ManagementError

COPIES: Final = 2
# The number of blocks that may wait. Beyond it, the oldest are not copied.
UNSENT_MAX: Final = 4096
SEND_TIMEOUT_S: Final = 5.0

# Runs a command on a node. It takes the command's name, its arguments and the node.
type RunCommand = Callable[[str, Mapping[str, object], str], Awaitable[object]]


def connected_nodes(broker: Broker) -> list[str]:
    """Return the ids of the other nodes that are reachable now."""
    components = broker.cluster
    return components.control.connected_nodes() if isinstance(components, ClusterComponents) else []


@final
class Copies:
    """The blocks that wait to be copied. A copy that fails is not repeated."""

    def __init__(self, broker: Broker, run_command: RunCommand, node_id: str) -> None:
        self._broker = broker
        self._run_command = run_command
        self._node_id = node_id
        self._unsent: deque[tuple[str, Block]] = deque(maxlen=UNSENT_MAX)
        self._has_news = anyio.Event()
        self._lock = anyio.Lock()

    def targets(self) -> list[str]:
        """Return the reachable nodes that follow this one in the circular order of ids."""
        nodes = connected_nodes(self._broker)
        return sorted(nodes, key=lambda node: (node < self._node_id, node))[:COPIES]

    def add(self, log: str, blocks: Iterable[Block]) -> None:
        if self._node_id:
            self._unsent.extend((log, block) for block in blocks)
            self._has_news.set()

    async def wait(self) -> None:
        """Wait until blocks have been added."""
        await self._has_news.wait()
        self._has_news = anyio.Event()

    async def send(self) -> None:
        """Send the waiting blocks."""
        async with self._lock, anyio.create_task_group() as tasks:
            unsent = list(self._unsent)
            self._unsent.clear()
            for node in self.targets():
                tasks.start_soon(self._send_to, node, unsent)

    async def _send_to(self, node: str, unsent: list[tuple[str, Block]]) -> None:
        # One small block is in flight at a time, so that replication never queues behind history.
        with suppress(ManagementError, TimeoutError):
            for log, (info, text) in unsent:
                arguments = {"log": log, "info": list(info), "text": text.decode()}
                with anyio.fail_after(SEND_TIMEOUT_S):
                    await self._run_command("copy_history", arguments, node)
