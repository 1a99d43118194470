"""The soak test's cluster: three nodes with TLS, encryption and the management listeners."""

import base64
import json
import os
import secrets
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from interop.failures.disks.io_errors import IoErrors, build_library
from interop.failures.machines import CLIENT_PORT, Machines
from interop.failures.network import BROKERS, Network
from tests.support.auth.certificates import Authority

API_PORT: Final = 17671
METRICS_PORT: Final = 17692
REQUEST_S: Final = 20.0
_CREDENTIALS: Final = {"Authorization": "Basic " + base64.b64encode(b"guest:guest").decode()}


class SecureMachines(Machines):
    """Brokers that use TLS for clients, peers and HTTP, and that encrypt their data directories."""

    def __init__(self, folder: Path, network: Network) -> None:
        self._authority = Authority(folder)
        # Every client library of this process and of its children trusts the CA through this.
        os.environ["SSL_CERT_FILE"] = self._authority.file
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}),
            urllib.request.HTTPSHandler(context=self._authority.client()),
        )
        super().__init__(folder, network)
        library = build_library(folder)
        self.disks = {
            name: IoErrors(library, folder / f"{name}.errors", self.data(name)) for name in BROKERS
        }
        for name, broker in self.brokers.items():
            broker.environment |= self.disks[name].environment

    def settings(self, name: str, keepers: Sequence[str]) -> dict[str, Any]:
        settings = super().settings(name, keepers)
        front = self.network.fronts[name]
        certificate, key = self._authority.issue(name, front, self.network.addresses[name])
        identity = {"certificate": certificate, "key": key}
        settings["cluster"]["tls"] = identity | {"ca_certificates": self._authority.file}
        return settings | {
            "listeners": [],
            "tls_listeners": settings["listeners"],
            "tls": identity,
            "encryption": {"keys": secrets.token_hex(32)},
            "log": {"level": "info"},
            # Small enough for the retention of events to start early in the run.
            "history": {"event_bytes_max": "2MiB"},
            "management": {
                "listeners": [],
                "tls_listeners": [f"{front}:{API_PORT}"],
                "metrics_listeners": [f"{front}:{METRICS_PORT}"],
            },
        }

    def url(self, name: str) -> str:
        return super().url(name).replace("amqp://", "amqps://")

    def link_uris(self) -> list[str]:
        """Return the URIs at which a link reaches the brokers, on the network that can be cut."""
        return [
            f"amqps://guest:guest@{self.network.addresses[name]}:{CLIENT_PORT}"
            f"?cacertfile={self._authority.file}&heartbeat=2&connection_timeout=2000"
            for name in BROKERS
        ]

    def request(self, name: str, method: str, path: str, body: object = None) -> bytes:
        """Send a request to a broker's HTTP API. Raises OSError."""
        request = urllib.request.Request(
            f"https://{self.network.fronts[name]}:{API_PORT}/api/{path}",
            data=None if body is None else json.dumps(body).encode(),
            headers=_CREDENTIALS | {"Content-Type": "application/json"},
            method=method,
        )
        return self._read(request)

    def scrape(self, name: str, path: str) -> bytes:
        """Read a page of a broker's metrics. Raises OSError."""
        return self._read(f"http://{self.network.fronts[name]}:{METRICS_PORT}{path}")

    def _read(self, request: urllib.request.Request | str) -> bytes:
        with self._opener.open(request, timeout=REQUEST_S) as response:
            return response.read()
