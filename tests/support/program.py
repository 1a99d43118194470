"""Runs a server in a subprocess, and collects its log line by line."""

import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import IO

from tests.support.polling import WAIT_S, FailedError

TAIL_LINES = 40


class Program:
    """A process that can be signalled and restarted.

    `lines` is the log since the last start, and ends with "" once the process has exited. The log
    is also appended to `log_file`, and printed after the prefix `echo`. A `detached` process has
    its own session, so it does not receive the terminal's signals.
    """

    def __init__(
        self,
        command: Sequence[str],
        *,
        environment: Mapping[str, str] = os.environ,
        cwd: Path | None = None,
        log_file: Path | None = None,
        echo: str = "",
        detached: bool = False,
    ) -> None:
        self.command = list(command)
        self.environment = dict(environment)
        self.cwd = cwd
        self.log_file = log_file
        self.lines: list[str] = []
        self.pid = 0
        self.started_at = 0.0
        self._echo = echo
        self._detached = detached
        self._code: int | None = None
        self._log_has_ended = False
        self._log_changed = threading.Condition()

    def start(self) -> None:
        """Start the process, without waiting for it."""
        self.lines, self._code, self._log_has_ended = [], None, False
        self.started_at = time.monotonic()
        self.pid, output = self._spawn()
        self._reader = threading.Thread(target=self._read_log, args=(output,), daemon=True)
        self._reader.start()

    def _spawn(self) -> tuple[int, IO[bytes]]:
        """Create the process, and return its id and its output."""
        self._process = subprocess.Popen(
            self.command,
            cwd=self.cwd,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=self._detached,
        )
        assert self._process.stdout is not None
        return self._process.pid, self._process.stdout

    def _reap(self) -> int:
        return self._process.wait()

    # The log.

    def _read_log(self, output: IO[bytes]) -> None:
        with output, ExitStack() as stack:
            copy = self.log_file and stack.enter_context(self.log_file.open("ab", buffering=0))
            for line in output:
                if copy:
                    copy.write(line)
                self._add_line(line.decode(errors="replace").rstrip("\n"))
        self._add_line("", is_last=True)

    def _add_line(self, line: str, *, is_last: bool = False) -> None:
        if self._echo and not is_last:
            print(self._echo + line, flush=True)
        with self._log_changed:
            self.lines.append(line)
            self._log_has_ended = is_last
            self._log_changed.notify_all()

    def find_log(self, pattern: str, start: int = 0) -> str:
        """Return the first log line from index `start` that matches the pattern, or ""."""
        return next((line for line in self.lines[start:] if re.search(pattern, line)), "")

    def await_log(self, pattern: str, start: int = 0, timeout_s: float = WAIT_S) -> str:
        """Wait for a matching log line. Return "" on timeout, or if the process exits first."""
        with self._log_changed:
            self._log_changed.wait_for(
                lambda: self.find_log(pattern, start) or self.has_exited(), timeout_s
            )
        return self.find_log(pattern, start)

    def expect_log(self, pattern: str, start: int = 0, timeout_s: float = WAIT_S) -> str:
        """Wait for a matching log line and return it. Raise if there is none."""
        line = self.await_log(pattern, start, timeout_s)
        assert line, f"no log line like {pattern!r} in:\n" + "\n".join(self.lines[start:])
        return line

    def log_tail(self) -> str:
        """Return the last lines of the log, indented."""
        return "\n".join(f"    {line}" for line in self.lines[-TAIL_LINES:])

    # The process.

    def has_exited(self) -> bool:
        """Return whether the process has exited, and its whole log has been read."""
        return self._log_has_ended

    def is_suspended(self) -> bool:
        """Return whether the process is stopped by a signal, or has exited."""
        if self._code is not None:
            return True
        # waitid() cannot be used, because a forked broker is not a child of this process.
        status = Path(f"/proc/{self.pid}/status").read_text()
        return re.search(r"State:\s+[TZ]", status) is not None

    def check(self) -> None:
        """Raise if the process has exited."""
        if self.has_exited():
            name = self.log_file.stem if self.log_file else f"process {self.pid}"
            raise FailedError(f"{name} exited with code {self.wait()}:\n{self.log_tail()}")

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process was never started or has been reaped."""
        if self.pid and self._code is None:
            os.kill(self.pid, number)

    def wait(self, timeout_s: float = WAIT_S) -> int:
        """Wait for the process to exit. Return the exit code, which is negative for a signal."""
        if self._code is None:
            self._reader.join(timeout_s)
            if self._reader.is_alive():
                raise FailedError(f"process {self.pid} has not exited after {timeout_s:g} s")
            self._code = self._reap()
        return self._code

    def stop(self, number: int = signal.SIGTERM) -> int:
        """Send a signal, and return the exit code. Raise if the process does not exit."""
        self.send_signal(number)
        return self.wait()

    def kill(self) -> None:
        """Kill the process, if it is running."""
        if self.pid:
            self.stop(signal.SIGKILL)

    def close(self) -> None:
        """Stop the process, and kill it if it does not exit."""
        try:
            self.stop()
        except FailedError:
            self.kill()

    # Resource use.

    def resident_bytes(self) -> int:
        """Return the resident set size."""
        match = re.search(r"VmRSS:\s+(\d+) kB", Path(f"/proc/{self.pid}/status").read_text())
        assert match is not None
        return int(match[1]) * 1024

    def cpu_s(self) -> float:
        """Return the total CPU time of the running threads."""
        files = Path(f"/proc/{self.pid}/task").glob("*/schedstat")
        return sum(int(file.read_text().split()[0]) for file in files) / 1e9

    def open_sockets(self) -> int:
        """Return the number of open sockets, including listeners."""
        count = 0
        for name in os.listdir(f"/proc/{self.pid}/fd"):
            try:
                count += os.readlink(f"/proc/{self.pid}/fd/{name}").startswith("socket:")
            except FileNotFoundError:
                continue
        return count
