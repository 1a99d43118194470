"""An in-memory coordinator for tests and single-process clusters."""

from threading import Lock
from typing import override

from amqbroker.cluster.membership.coordinator import Coordinator, CoordinatorError, VersionedValue


class InMemoryStore:
    """The value shared by in-memory coordinators. Setting `is_unavailable` simulates an outage."""

    def __init__(self) -> None:
        self.value: VersionedValue | None = None
        self.is_unavailable = False
        # The lock is needed because nodes in the same process run in separate threads.
        self.lock = Lock()

    def check_available(self) -> None:
        """Raise CoordinatorError during a simulated outage."""
        if self.is_unavailable:
            raise CoordinatorError("the coordinator is not responding")


class InMemoryCoordinator(Coordinator):
    """One node's connection to the shared in-memory value."""

    def __init__(self, store: InMemoryStore) -> None:
        self._store = store
        self._is_open = False

    @override
    async def open(self) -> None:
        self._is_open = True

    @override
    async def read(self) -> VersionedValue | None:
        self._check_usable()
        return self._store.value

    @override
    async def write(self, data: bytes, version: int) -> bool:
        self._check_usable()
        with self._store.lock:
            found = self._store.value
            if version != (1 if found is None else found.version + 1):
                return False
            self._store.value = VersionedValue(data, version)
            return True

    @override
    async def close(self) -> None:
        self._is_open = False

    def _check_usable(self) -> None:
        if not self._is_open:
            raise CoordinatorError("the connection is closed")
        self._store.check_available()
