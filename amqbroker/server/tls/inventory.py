"""Tracks the certificate files that a node has loaded: which have changed, and when they expire."""

from __future__ import annotations

from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final, final

import anyio
import anyio.to_thread

from amqbroker.config import Config, NodeTls, Tls
from amqbroker.core.broker import Broker
from amqbroker.server.tls.certificates import uses_authorities, validity_periods
from amqbroker.transfer.relay.engine import Relay

# A file in a link's URI has no setting. It is listed under its path, after this prefix.
LINK_PREFIX: Final = "link:"
LINK_CHECK_INTERVAL_S: Final = 15.0


@final
class CertificateInventory:
    """Maintains `Alarms.certificate_periods`.

    Files are read only when they are loaded, so a renewal without a reload clears no alert.
    Links load theirs for every connection, so those are read periodically.
    """

    def __init__(self, broker: Broker) -> None:
        self._periods = broker.alarms.certificate_periods
        self._digests: dict[str, bytes] = {}
        auth = broker.config.auth
        # These two are loaded only at the start.
        self._read("auth.http.ca_certificates", auth.http.ca_certificates)
        self._read("auth.oauth.ca_certificates", auth.oauth.ca_certificates)
        self.update(broker.config)

    def update(self, config: Config) -> list[str]:
        """Record the files that have just been loaded. Return the settings whose files changed."""
        before = dict(self._digests)
        for section, tls in _sections(config).items():
            is_used = isinstance(tls, NodeTls) or uses_authorities(tls)
            self._read(f"{section}.certificate", tls.certificate)
            self._read(f"{section}.key", tls.key)
            self._read(f"{section}.ca_certificates", tls.ca_certificates if is_used else "")
        return [path for path, digest in self._digests.items() if digest != before.get(path)]

    async def watch_links(self, relay: Relay) -> None:
        """Keep the entries for links up to date, until cancelled."""
        while True:
            await anyio.sleep(LINK_CHECK_INTERVAL_S)
            await self.update_links(relay.certificate_files())

    async def update_links(self, files: set[str]) -> None:
        """Replace the entries for links with those of `files`."""
        found = {}
        for file in sorted(files):
            if period := await anyio.to_thread.run_sync(_read_period, file, abandon_on_cancel=True):
                found[LINK_PREFIX + file] = period
        for name in [name for name in self._periods if name.startswith(LINK_PREFIX)]:
            del self._periods[name]
        self._periods.update(found)

    def _read(self, setting: str, file: str) -> None:
        if not file:
            self._digests.pop(setting, None)
            self._periods.pop(setting, None)
            return
        # The code that loads a file reports its errors.
        with suppress(OSError):
            content = Path(file).read_bytes()
            self._digests[setting] = sha256(content).digest()
            if not setting.endswith(".key") and (period := _first_to_expire(content)):
                self._periods[setting] = period


def _read_period(file: str) -> tuple[float, float] | None:
    with suppress(OSError, ValueError):
        if Path(file).is_file():
            return _first_to_expire(Path(file).read_bytes())
    return None


def _first_to_expire(pem: bytes) -> tuple[float, float] | None:
    periods = validity_periods(pem.decode("ascii", "replace"))
    timestamps = [(since.timestamp(), until.timestamp()) for since, until in periods]
    return min(timestamps, key=lambda period: period[1], default=None)


def _sections(config: Config) -> dict[str, Tls | NodeTls]:
    """Return the TLS settings in use, by section."""
    sections: dict[str, Tls | NodeTls] = {}
    if config.tls_listeners and config.tls.certificate:
        sections["tls"] = config.tls
    if config.management.tls_listeners and (https := config.https()).certificate:
        sections["tls" if https == config.tls else "management.tls"] = https
    if config.cluster.name:
        peers, zookeeper = config.cluster.tls, config.cluster.zookeeper.tls
        sections["cluster.tls"] = peers if peers.certificate else NodeTls()
        sections["cluster.zookeeper.tls"] = zookeeper if zookeeper.ca_certificates else NodeTls()
    return sections
