"""Runs a broker in a subprocess that tests can limit, signal and kill.

Settings use the configuration file's keys. The log is collected line by line, so that a test can
wait for a line to know that the broker has finished an action.
"""

from __future__ import annotations

import json
import os
import re
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.fork_server import starter
from tests.support.peer import Channel, Peer
from tests.support.transports import SocketTransport

WAIT_S = 30.0
# The first start includes the fork server's imports, which are slow on a busy machine.
START_S = 60.0


def wait_until(condition: Callable[[], bool], description: str, timeout_s: float = WAIT_S) -> None:
    """Poll until the condition is true, and fail the test on timeout."""
    started = time.monotonic()
    while not condition():
        waited_s = time.monotonic() - started
        assert waited_s < timeout_s, f"still not after {timeout_s} s: {description}"
        # Back off, so that a long wait does not take CPU time from the broker.
        time.sleep(min(0.005 + waited_s / 10, 0.1))


class BrokerProcess:
    """One run of `amqbroker serve` on a free port. `failed` is set if it never became ready."""

    def __init__(
        self,
        data_dir: Path,
        *,
        file_size_bytes_max: int | None = None,
        arguments: tuple[str, ...] = (),
        wait: bool = True,
        **settings: object,
    ) -> None:
        self.data_dir = data_dir
        self.host, self.port = "127.0.0.1", 0
        self.tls_port = 0
        self.lines: list[str] = []
        self.started_at = time.monotonic()
        self.start_s = 0.0
        self._log_changed = threading.Condition()
        self._transports: list[SocketTransport] = []

        settings.setdefault("listeners", ["127.0.0.1:0"])
        settings.setdefault("log", {"level": "debug"})
        settings.setdefault("management", {"listeners": [], "metrics_listeners": []})
        self.pid, to_stdin, log = starter().start(
            ["--config", "/dev/stdin", *arguments],
            {**os.environ, "AMQBROKER_DATA_DIR": str(data_dir)},
            file_size_bytes_max,
        )
        self._code: int | None = None
        with open(to_stdin, "w") as file:
            json.dump(settings, file)
        self._reader = threading.Thread(target=self._read_log, args=(log,), daemon=True)
        self._reader.start()
        self.failed = False
        if wait:
            self.await_ready()

    def await_ready(self) -> None:
        """Wait until the broker is ready or has failed to start."""
        ready = self._wait(lambda: self.find_log(r" ready on \S+"), START_S)
        self.failed = not ready
        if ready:
            self.start_s = time.monotonic() - self.started_at
            address = re.search(r" ready on (\S+?)[, ]", ready)
            assert address is not None
            self.host, _, port = address[1].rpartition(":")
            self.port = int(port)
            tls = re.search(r":(\d+) \(TLS\)", ready)
            self.tls_port = int(tls[1]) if tls is not None else 0

    # The log.

    def _read_log(self, log: int) -> None:
        with open(log, "rb") as lines:
            for line in lines:
                with self._log_changed:
                    self.lines.append(line.decode().rstrip("\n"))
                    self._log_changed.notify_all()
        with self._log_changed:
            self.lines.append("")
            self._log_changed.notify_all()

    def _wait(self, find: Callable[[], str], timeout_s: float) -> str:
        """Wait until `find` returns a line. Return "" on timeout or if the log ends first."""
        with self._log_changed:
            self._log_changed.wait_for(
                lambda: bool(find()) or (bool(self.lines) and not self.lines[-1]), timeout_s
            )
        return find()

    def find_log(self, pattern: str, start: int = 0) -> str:
        """Return the first log line from index `start` that matches the pattern, or ""."""
        return next((line for line in self.lines[start:] if re.search(pattern, line)), "")

    def expect_log(self, pattern: str, start: int = 0, timeout_s: float = WAIT_S) -> str:
        """Wait for a log line that matches the pattern, and return it."""
        line = self._wait(lambda: self.find_log(pattern, start), timeout_s)
        assert line, f"no log line like {pattern!r} in:\n" + "\n".join(self.lines[start:])
        return line

    # Clients.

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

    # The process.

    def resident_bytes(self) -> int:
        """Return the resident set size of the process."""
        status = Path(f"/proc/{self.pid}/status").read_text()
        match = re.search(r"VmRSS:\s+(\d+) kB", status)
        assert match is not None
        return int(match[1]) * 1024

    def open_sockets(self) -> int:
        """Return the number of open sockets of the process, including its listeners."""
        count = 0
        for name in os.listdir(f"/proc/{self.pid}/fd"):
            try:
                count += os.readlink(f"/proc/{self.pid}/fd/{name}").startswith("socket:")
            except FileNotFoundError:
                continue
        return count

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has already been reaped."""
        if self._code is None:
            os.kill(self.pid, number)

    def wait(self, timeout_s: float = WAIT_S) -> int:
        """Wait for the process and its log to end. Return the exit code, negative for a signal."""
        if self._code is None:
            self._reader.join(timeout_s)
            assert not self._reader.is_alive(), f"process {self.pid} has not ended"
            self._code = starter().wait(self.pid)
        return self._code

    def stop(self, number: int = signal.SIGTERM) -> int:
        """Send the signal, wait for the process to exit, and return its exit code."""
        self.send_signal(number)
        return self.wait()

    def end(self) -> None:
        """Close the clients and kill the process if it is still running."""
        self.drop_clients()
        self.send_signal(signal.SIGKILL)
        self.wait()


@contextmanager
def broker_process(data_dir: Path, **settings: object) -> Iterator[BrokerProcess]:
    """Start a broker process, which may fail to start, and kill it on exit if necessary."""
    process = BrokerProcess(data_dir, **settings)  # type: ignore[arg-type]
    try:
        yield process
    finally:
        process.end()
