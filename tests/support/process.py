"""Runs a broker in a subprocess, for tests, interop suites and benchmarks."""

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, Self

from tests.support.fork_server import fork_server
from tests.support.peer import Channel, Peer
from tests.support.polling import WAIT_S, FailedError
from tests.support.program import Program
from tests.support.sockets import SocketTransport

READY = r" ready on \S+"


class BrokerProcess(Program):
    """A broker that `command` starts. `python` is the interpreter that runs `amqbroker ctl`.

    `host`, `port` and `tls_port` are known once the broker is ready. As a context manager, it
    starts the broker, waits until it is ready, and stops it on exit.
    """

    def __init__(
        self,
        command: Sequence[str],
        data_dir: Path,
        *,
        python: str = sys.executable,
        **options: Any,
    ) -> None:
        super().__init__(command, **options)
        self.data_dir = data_dir
        self.host, self.port, self.tls_port = "127.0.0.1", 0, 0
        # Whether `await_ready` found that the broker did not start.
        self.failed = False
        # The time from the start until the broker was ready.
        self.start_s = 0.0
        self._python = python
        self._transports: list[SocketTransport] = []

    def __enter__(self) -> Self:
        try:
            self.start_serving()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.drop_clients()
        self.close()

    # Starting.

    def _add_line(self, line: str, *, is_last: bool = False) -> None:
        if address := re.search(r" ready on (\S+?):(\d+)[, ]", line):
            self.start_s = time.monotonic() - self.started_at
            self.host, self.port = address[1], int(address[2])
            tls = re.search(r":(\d+) \(TLS\)", line)
            self.tls_port = int(tls[1]) if tls else 0
        super()._add_line(line, is_last=is_last)

    def is_ready(self) -> bool:
        """Return whether the broker has become ready since its start. Raise if it has exited."""
        self.check()
        return bool(self.find_log(READY))

    def await_ready(self) -> None:
        """Wait until the broker is ready, or set `failed`."""
        self.failed = not self.await_log(READY)

    def start_serving(self) -> None:
        """Start the broker and wait until it is ready. Raise if it fails to start."""
        self.start()
        self.await_ready()
        if self.failed:
            self.check()
            raise FailedError(f"the broker is not ready after {WAIT_S:g} s:\n{self.log_tail()}")

    def restart(self, *, kill: bool) -> None:
        """Stop or kill the broker, and start it again with the same command."""
        if kill:
            self.kill()
        else:
            self.close()
        self.start_serving()

    # Clients.

    @property
    def address(self) -> str:
        """The first listener, as `host:port`."""
        return f"{self.host}:{self.port}"

    @property
    def uri(self) -> str:
        """The URI that logs in as `guest`."""
        return f"amqp://guest:guest@{self.address}/%2F"

    def control(self, *arguments: str) -> str:
        """Run an `amqbroker ctl` command and return its output. Raise if it fails."""
        done = subprocess.run(
            [self._python, "-m", "amqbroker", "ctl", "--data-dir", self.data_dir, *arguments],
            cwd=self.cwd,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=WAIT_S,
        )
        if done.returncode:
            raise FailedError(f"amqbroker ctl {' '.join(arguments)}\n{done.stdout}")
        return done.stdout

    def transport(self) -> SocketTransport:
        """Open a socket to the broker."""
        transport = SocketTransport(self.host.strip("[]"), self.port)
        self._transports.append(transport)
        return transport

    def drop_clients(self) -> None:
        """Close all client sockets that this object has opened."""
        for transport in self._transports:
            transport.close()
        self._transports.clear()

    def raw(self) -> Peer:
        """Return a connected peer that has not sent anything yet."""
        return Peer(self.transport())

    def connect(self, *, heartbeat: int = 0) -> Peer:
        """Return a peer that has completed the AMQP handshake."""
        peer = self.raw()
        peer.handshake(heartbeat=heartbeat)
        return peer

    def channel(self) -> Channel:
        """Open a channel on a new connection."""
        return self.connect().open_channel()

    def end(self) -> None:
        """Close the clients, and kill the broker if it is still running."""
        self.drop_clients()
        self.kill()


class ForkedBroker(BrokerProcess):
    """A broker that the fork server starts at once, which saves the time for imports.

    `settings` are the sections of the configuration file. By default, the broker listens on a free
    port, logs at the debug level, has no HTTP API, and allows an hour for a handshake.
    A `config_file` allows reloads.
    """

    def __init__(
        self,
        data_dir: Path,
        *,
        file_size_bytes_max: int | None = None,
        arguments: Sequence[str] = (),
        config_file: Path | None = None,
        wait: bool = True,
        **settings: object,
    ) -> None:
        environment = {**os.environ, "AMQBROKER_DATA_DIR": str(data_dir)}
        super().__init__(
            ["--config", str(config_file or "/dev/stdin"), *arguments],
            data_dir,
            environment=environment,
        )
        self._file_size_bytes_max = file_size_bytes_max
        self._settings = {
            "listeners": ["127.0.0.1:0"],
            "log": {"level": "debug"},
            "management": {"listeners": [], "metrics_listeners": []},
            **settings,
            "limits": {"handshake_timeout_s": 3600, **settings.get("limits", {})},
        }
        if config_file is not None:
            config_file.parent.mkdir(parents=True, exist_ok=True)
            config_file.write_text(json.dumps(self._settings))
        self.start()
        if wait:
            self.await_ready()

    def _spawn(self) -> tuple[int, IO[bytes]]:
        pid, stdin, log = fork_server().start(
            self.command, self.environment, self._file_size_bytes_max
        )
        with open(stdin, "w") as file:
            json.dump(self._settings, file)
        return pid, open(log, "rb")

    def _reap(self) -> int:
        return fork_server().wait(self.pid)


@contextmanager
def broker_process(data_dir: Path, **settings: Any) -> Iterator[BrokerProcess]:
    """Start a `ForkedBroker`, which may fail to start, and kill it on exit if necessary."""
    process = ForkedBroker(data_dir, **settings)
    try:
        yield process
    finally:
        process.end()
