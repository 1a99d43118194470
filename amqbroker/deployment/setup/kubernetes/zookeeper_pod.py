"""Supervises the ZooKeeper server in a pod of the Helm chart.

ZooKeeper never reloads the certificate of its quorum and election ports, so the first election
after the old one has expired would fail. The server therefore runs on a copy of the mounted Secret,
and is restarted when the Secret changes. To keep their quorum, the servers take turns by the clock,
and each waits until all the others are serving.
"""

import asyncio
import signal
import socket
import ssl
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, final

import click

from amqbroker.deployment.setup.files import SetupError, write_file
from amqbroker.deployment.setup.generation import certificates
from amqbroker.server.cluster import namespaces
from amqbroker.server.cluster.zookeeper_servers import Server, ask_role
from amqbroker.server.tls.clients import client_context

CHECK_INTERVAL_S: Final = 3.0
# The length of a server's turn, and of the gap after it, which allows for differing clocks.
TURN_S: Final = 5
# A server that has been useless for this long, as with an expired certificate, needs no turn.
# The election after another server's restart is much shorter.
OUTAGE_MAX_S: Final = 30.0
STOP_TIMEOUT_S: Final = 10.0
# A busy server gets this much more time for its answer.
PATIENCE_S: Final = 5.0
# Every new pod has another address, and the cluster's name server has a cache of its own.
_ADDRESS_CACHE: Final = "-Dsun.net.inetaddr.ttl=5"


class Credentials(NamedTuple):
    """The contents of ZooKeeper's key store and trust store, and a client context with both."""

    stores: tuple[str, str]
    context: ssl.SSLContext


def read_credentials(secret: Path, host: str) -> Credentials:
    """Read a mounted TLS Secret. Raises SetupError or OSError if `host` cannot use it."""
    certificate, key = secret / "tls.crt", secret / "tls.key"
    pair = certificates.read_pair(certificate, key)
    if not certificates.covers(pair, host):
        raise SetupError(
            f"{certificate} is not valid for {host}: create the Secret with this release's name, "
            "namespace and cluster domain"
        )
    authorities = certificates.read_certificates(secret / "ca.crt")
    context = client_context(trusts_system=False)
    context.load_verify_locations(cadata=authorities)
    context.load_cert_chain(certificate, key)
    return Credentials((pair.pem(), authorities), context)


def may_restart(own: int, serving: dict[int, bool], now: float, outage_s: float) -> bool:
    """Return whether a server may restart, given which servers accept the new credentials."""
    has_turn = now // TURN_S % (2 * len(serving)) == 2 * sorted(serving).index(own)
    return outage_s > OUTAGE_MAX_S or (has_turn and all(serving.values()))


@final
class ZooKeeperPod:
    """The server whose line in `config` starts with this machine's host name."""

    def __init__(self, config: Path, secret: Path) -> None:
        if problem := namespaces.pod_problem():
            raise SetupError(problem)
        self._config, self._secret = config.absolute(), secret
        settings = dict(line.partition("=")[::2] for line in config.read_text().splitlines())
        try:
            self._hosts = {
                int(key.removeprefix("server.")): value.partition(":")[0]
                for key, value in settings.items()
                if key.startswith("server.")
            }
            self._port, self.data = int(settings["secureClientPort"]), Path(settings["dataDir"])
            self._stores = [Path(settings[f"ssl.{of}Store.location"]) for of in ("key", "trust")]
        except (KeyError, ValueError) as error:
            raise SetupError(f"{config} has a missing or invalid setting: {error}") from None
        ids = {host.partition(".")[0]: number for number, host in self._hosts.items()}
        name = socket.gethostname().partition(".")[0]
        if name not in ids:
            raise SetupError(f"{config} has no server with the host name {name}")
        self.id = ids[name]
        self._ready = self._stores[0].with_name("ready")
        self._ready.unlink(missing_ok=True)
        self._credentials = read_credentials(secret, self._hosts[self.id])
        self._problem = ""

    def run(self, command: list[str]) -> int:
        """Run the server until it exits by itself, and return its exit code."""
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        while True:
            for path, text in zip(self._stores, self._credentials.stores, strict=True):
                write_file(path, text)
            server = subprocess.Popen([*command[:-1], _ADDRESS_CACHE, command[-1], self._config])
            try:
                if (code := self._watch(server)) is not None:
                    return code
                click.echo("amqbroker: restarting ZooKeeper with the new certificates", err=True)
            finally:
                self._ready.unlink(missing_ok=True)
                server.terminate()
                with suppress(subprocess.TimeoutExpired):
                    server.wait(STOP_TIMEOUT_S)
                server.kill()
                server.wait()

    def _watch(self, server: subprocess.Popen[bytes]) -> int | None:
        """Report the server's readiness. Return its exit code, or None once it must restart."""
        loaded, served_at = self._credentials.stores, time.monotonic()
        while True:
            with suppress(subprocess.TimeoutExpired):
                return server.wait(CHECK_INTERVAL_S)
            self._reread()
            if is_serving := self._serves(self.id):
                served_at = time.monotonic()
                self._ready.touch()
            else:
                self._ready.unlink(missing_ok=True)
            if self._credentials.stores != loaded:
                outage_s = time.monotonic() - served_at
                others = {each: self._serves(each) for each in self._hosts if each != self.id}
                if may_restart(self.id, others | {self.id: is_serving}, time.time(), outage_s):
                    return None

    def _reread(self) -> None:
        try:
            self._credentials = read_credentials(self._secret, self._hosts[self.id])
            self._problem = ""
        except (SetupError, OSError) as error:
            if str(error) != self._problem:
                self._problem = str(error)
                click.echo(f"amqbroker: ZooKeeper keeps its certificates: {error}", err=True)

    def _serves(self, number: int) -> bool:
        server = Server(self._hosts[number], self._hosts[number], self._port)
        try:
            asyncio.run(ask_role(server, lambda: self._credentials.context, PATIENCE_S))
        except OSError:
            return False
        return True
