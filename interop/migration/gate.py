"""Holds a migration at a given number of deliveries, so that a kill cannot come too late."""

import threading


class Gate:
    """A `Proxy.on_reply` that counts deliveries by the common prefix of their routing keys."""

    def __init__(self, prefix: str, limit: float) -> None:
        self.passed = 0
        self._prefix = prefix.encode()
        self._limit = limit
        self._changed = threading.Condition()

    def __call__(self, data: bytes) -> None:
        if count := data.count(self._prefix):
            with self._changed:
                self._changed.wait_for(lambda: self.passed < self._limit)
                self.passed += count
                if self.passed >= self._limit:
                    self._changed.notify_all()

    def move_to(self, limit: float) -> None:
        """Let deliveries pass until their total reaches `limit`."""
        with self._changed:
            self._limit = limit
            self._changed.notify_all()

    def wait_until_reached(self, timeout_s: float) -> bool:
        """Return as soon as the limit is reached, before RabbitMQ can use the pause to flush."""
        with self._changed:
            return self._changed.wait_for(lambda: self.passed >= self._limit, timeout_s)
