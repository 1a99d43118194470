"""Limits the deliveries in flight between two nodes.

A leader counts them against its budget for the clients' node, until that node sends a receipt. The
node withholds receipts while its own budget is exhausted, which lasts until it has moved output to
disk. Whether a client reads affects only the credit of its own session.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from amqbroker.core.resources.output_budget import OutputBudgets

# A receipt covers at least this multiple of the budget's `free_bytes`.
RECEIPT_FACTOR: Final = 16


@final
class Receipts:
    """The bytes of remote sessions that have no receipt yet, by node."""

    def __init__(self, budgets: OutputBudgets, nodes: Nodes) -> None:
        self._budgets = budgets
        self._nodes = nodes
        self._sent: dict[str, int] = {}
        self._received: dict[str, int] = {}
        self._is_due = False

    def count_sent(self, node: str, size: i64) -> None:
        self._sent[node] = self._sent.get(node, 0) + size
        self._budgets.of_peer(node).add(size)

    def count_received(self, node: str, size: i64) -> None:
        total = self._received[node] = self._received.get(node, 0) + size
        self._is_due = self._is_due or total >= RECEIPT_FACTOR * self._budgets.clients.free_bytes

    def send_if_due(self) -> None:
        if self._is_due and not self._budgets.clients.is_exhausted:
            for node, size in self._received.items():
                self._nodes.send(node, protocol.SESSION_RECEIPT, pack_integers(size))
            self._received, self._is_due = {}, False

    def on_receipt(self, node: str, unpacker: Unpacker) -> None:
        # The other node also counts the commands for a proxy that it has closed.
        if node in self._sent:
            self.count_sent(node, -min(unpacker.number(), self._sent[node]))

    def connection_lost(self, node: str) -> None:
        self._received.pop(node, 0)
        if node in self._sent:
            self._budgets.of_peer(node).add(-self._sent.pop(node))
