"""Watches the register of a cluster in ZooKeeper, to count its writes and time its bypasses."""

import json
import time
from pathlib import Path

from kazoo.client import KazooClient


class RegisterWatch:
    """A ZooKeeper client that is told of each change. `files` are a certificate and its CA."""

    def __init__(self, server: str, cluster: str, files: tuple[Path, Path] | None) -> None:
        tls = {}
        if files is not None:
            own, authority = map(str, files)
            tls = {"use_ssl": True, "certfile": own, "keyfile": own, "ca": authority}
        self._version, self._bypassed_s, self._bypassed_since = 0, 0.0, 0.0
        self._client = KazooClient(server, **tls)
        self._client.start(timeout=60)
        self._client.DataWatch(f"/amqbroker/{cluster}", self._changed)

    def _changed(self, data: bytes | None, stat) -> None:
        if data:
            self._version, self._bypassed_s = stat.version, self.counters()[1]
            self._bypassed_since = time.monotonic() if json.loads(data).get("bypasses") else 0.0

    def counters(self) -> list[float]:
        """Return the number of writes, and the seconds for which there has been a bypass."""
        current_s = time.monotonic() - self._bypassed_since if self._bypassed_since else 0.0
        return [self._version, self._bypassed_s + current_s]

    def close(self) -> None:
        self._client.stop()
        self._client.close()
