"""The registry of the objects that hold messages outside the ready lists.

Compaction, paging, searches and a clean shutdown must find every unsettled message. A holder
therefore registers here for as long as it may have any.
"""

from collections.abc import Callable
from typing import final

from amqbroker.queues.unacked import ExternalHolder, Holder


@final
class Holders:
    """The holders of one node. Channels do not register, because `list_channels` finds them."""

    def __init__(self, list_channels: Callable[[], list[Holder]]) -> None:
        self._list_channels = list_channels
        self._registered: dict[Holder, None] = {}
        # The few registered holders that act for a client, such as leases and moves.
        self.external: list[ExternalHolder] = []

    def add(self, holder: Holder) -> None:
        """Register a holder, unless it is registered."""
        if holder not in self._registered:
            self._registered[holder] = None
            if isinstance(holder, ExternalHolder):
                self.external.append(holder)

    def remove(self, holder: Holder) -> None:
        """Unregister a holder, if it is registered."""
        if holder in self._registered:
            del self._registered[holder]
            if isinstance(holder, ExternalHolder):
                self.external.remove(holder)

    def all(self) -> list[Holder]:
        return list(self._registered) + self._list_channels()
