"""Watches a node's certificate files: loads renewed ones, and publishes when the loaded expire."""

import logging
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, final

import anyio
import anyio.to_thread

from amqbroker.core.resources.alarms import Condition
from amqbroker.management.findings import kinds
from amqbroker.node import Node
from amqbroker.server.tls import expiry
from amqbroker.server.tls.certificates import TlsError
from amqbroker.server.tls.loaded import Certificates, read_file

# A file in a link's URI has no setting. It is listed under its path, after this prefix.
LINK_PREFIX: Final = "link:"
CHECK_INTERVAL_S: Final = 5.0

logger = logging.getLogger("amqbroker")


@final
class CertificateInventory:
    """Keeps the loaded certificates and `Alarms.certificate_periods` up to date."""

    def __init__(self, node: Node, in_use: Callable[[], list[Certificates[Any]]]) -> None:
        self._node = node
        self._in_use = in_use
        # The files that differed from the loaded ones at the last check, and why they are not used.
        self._changed: dict[Certificates[Any], tuple[dict[str, bytes], str]] = {}
        self._link_periods: dict[str, expiry.Period] = {}
        self._parsed_link_files: dict[bytes, list[expiry.Certificate]] = {}
        node.broker.alarms.checks.append(self._conditions)

    async def run(self) -> None:
        """Check the files periodically, until cancelled."""
        self.publish()
        while True:
            await anyio.sleep(CHECK_INTERVAL_S)
            await self.check()

    async def check(self) -> None:
        """Load the changed files that have been stable since the last check.

        The wait lets a tool finish writing a chain and its key.
        """
        changed = {}
        for each in self._in_use():
            files = await anyio.to_thread.run_sync(each.read_files, abandon_on_cancel=True)
            if files == each.files:
                continue
            earlier_files, earlier_problem = self._changed.get(each, (None, ""))
            problem = _renew(each) if files == earlier_files else ""
            if problem not in ("", earlier_problem):
                logger.error("TLS certificates not reloaded, the old ones stay in use: %s", problem)
            changed[each] = files, problem
        self._changed = changed
        await self._read_links()
        self.publish()

    def files(self) -> dict[str, bytes]:
        """Return the content of each loaded file, by its setting."""
        return {
            f"{each.section}.{key}": content
            for each in self._in_use()
            for key, content in each.files.items()
        }

    def note_reload(self) -> None:
        """Forget the earlier problems, because a reload has loaded all files."""
        self._changed = {}
        self.publish()

    def publish(self) -> None:
        """Update the validity periods that the findings, metrics and health checks report."""
        loaded = [item for each in self._in_use() for item in each.periods().items()]
        # HTTPS can share its section with AMQP. The earlier expiry wins.
        loaded.sort(key=lambda item: item[1][1], reverse=True)
        self._node.broker.alarms.certificate_periods = dict(loaded) | self._link_periods

    def _conditions(self) -> Iterator[Condition]:
        for each, (_, problem) in self._changed.items():
            if problem:
                yield kinds.CERTIFICATE_NOT_LOADED, each.section, problem
        for setting, (since, _) in self._node.broker.alarms.certificate_periods.items():
            if since > time.time() and setting.endswith(".certificate"):
                text = f"{setting} is not valid before {expiry.format_time(since)}"
                yield kinds.REFUSING_CLIENTS, setting, text

    async def _read_links(self) -> None:
        """Read the files of links, which load them again for every connection."""
        periods, parsed = {}, {}
        for file, is_bundle in self._node.relay.certificate_files().items():
            pem = await anyio.to_thread.run_sync(read_file, file, abandon_on_cancel=True)
            found = parsed[pem] = self._parsed_link_files.get(pem) or expiry.parse_certificates(pem)
            if period := expiry.bundle_period(found) if is_bundle else expiry.chain_period(found):
                periods[LINK_PREFIX + file] = period
        self._link_periods, self._parsed_link_files = periods, parsed


def _renew(certificates: Certificates[Any]) -> str:
    """Use the current files, or return why not. A usable certificate beats an unusable one."""
    try:
        new = certificates.load()
    except TlsError as error:
        return str(error)
    if (defect := new.defect()) and not certificates.defect():
        return defect
    certificates.adopt(new)
    return ""
