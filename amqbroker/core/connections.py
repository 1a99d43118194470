"""The interface through which core/ reaches client connections, which belong to a higher layer.

sessions/client.py and sessions/registry.py implement it. The message path does not use it.
"""

from typing import TYPE_CHECKING

from amqbroker.auth.users import User
from amqbroker.queues.unacked import Holder

if TYPE_CHECKING:
    from amqbroker.core.resources.memory_usage import MemoryUsage
    from amqbroker.core.vhost import VirtualHost


class Connection:
    """A client's connection, or the proxy of a connection to another node."""

    id: int
    user: User
    vhost: VirtualHost | None
    is_dismissed: bool

    def force_close(self, explanation: str) -> None:
        raise NotImplementedError

    def suspend_deliveries(self, is_suspended: bool) -> None:
        raise NotImplementedError

    def has_unfinished_commit(self) -> bool:
        raise NotImplementedError

    def awaits_confirms(self) -> bool:
        raise NotImplementedError

    def add_memory_usage(self, usage: MemoryUsage) -> None:
        raise NotImplementedError


class Connections:
    """The connections and channels of one node."""

    def all(self) -> list[Connection]:
        """Return a new list of the connections, oldest first."""
        raise NotImplementedError

    def get(self, connection_id: int) -> Connection | None:
        raise NotImplementedError

    def holders(self) -> list[Holder]:
        """Return all channels that may hold deliveries, including internal and closed ones."""
        raise NotImplementedError

    def internal_holders(self) -> list[Holder]:
        """Return the channels without a connection, through which administrators read messages."""
        raise NotImplementedError
