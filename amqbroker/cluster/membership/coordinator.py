"""The coordinator interface: compare-and-set storage for the cluster's register.

Two implementations pass the same tests: server/cluster/zookeeper.py, and in_memory.py for tests and
single-process clusters.

The outcome of a write that gets no response is unknown. It may still take effect, even after a read
that did not show it. Only a newer version rules that out.
"""

from typing import NamedTuple


class VersionedValue(NamedTuple):
    """A stored value and its version, which starts at 1 and increases with each write."""

    data: bytes
    version: int


class ServerState(NamedTuple):
    """One server of the coordinator: its role if it serves this node, and otherwise why not."""

    address: str
    role: str = ""
    error: str = ""


class Survey(NamedTuple):
    """The coordinator's servers. `split` explains if they do not all hold the same data."""

    servers: tuple[ServerState, ...] = ()
    split: str = ""

    def spare_count(self) -> int:
        """Return how many more servers can stop while a majority serves."""
        voters = [each for each in self.servers if each.role != "observer"]
        return sum(not each.error for each in voters) - (len(voters) // 2 + 1)


class CoordinatorError(Exception):
    """A coordinator request failed or timed out."""


class Coordinator:
    """Stores one value shared by all nodes. No method blocks the event loop."""

    async def open(self) -> None:
        """Start connecting, without waiting for the connection."""
        raise NotImplementedError

    async def read(self) -> VersionedValue | None:
        """Return the latest value, or None if there is none. Raises CoordinatorError."""
        raise NotImplementedError

    async def write(self, data: bytes, version: int) -> bool:
        """Store `data` if `version` is the next version, and return whether it was stored.

        Raises CoordinatorError if there is no response. The write may then still take effect.
        """
        raise NotImplementedError

    async def amend(self, data: bytes, version: int) -> bool:
        """Like `write`, for an urgent change that no read precedes. It also returns False if the
        value may have been replaced by another with the same version since the last read.
        """
        return await self.write(data, version)

    def announce(self, node: str, *, has_cluster: bool) -> None:
        """List `node` in `present_nodes` for as long as it keeps reading the value.

        Without `has_cluster`, the node is listed only once it has found a value.
        """

    async def present_nodes(self) -> set[str]:
        """Return the nodes that are known to be connected. Raises CoordinatorError."""
        return set()

    async def survey(self) -> Survey:
        """Ask each server for its state. This may run beside another request."""
        return Survey()

    async def check_creation(self) -> None:
        """Raise CoordinatorError if other nodes might not see a value that is created now."""

    async def close(self) -> None:
        """Disconnect."""
        raise NotImplementedError
