"""Shared benchmark helpers: a private broker, the amqload load generator and /proc statistics.

The broker runs in its own process as `python -m amqbroker`, just as users run it. The installed
package is used if there is one, and otherwise this repository.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from types import TracebackType

from load import run_workloads

ROOT = Path(__file__).resolve().parents[1]
AMQLOAD_SOURCE = ROOT / "benchmarks" / "load" / "amqload.c"
START_S = 120.0
STOP_S = 30.0
READY = re.compile(r" ready on (\S+?):(\d+)[, ]")


class Installed:
    """The amqbroker installed for a Python interpreter, or the checkout at `source`.

    `build` is "compiled" or "interpreted".
    """

    def __init__(self, python: str = sys.executable, source: Path | None = None) -> None:
        # Absolute, because it runs from other directories. Resolving symlinks would escape a venv.
        self.python = os.path.abspath(python) if os.sep in python else python
        self.environment = dict(os.environ)
        # Allow cached bytecode, as in a real installation, so that startup does not recompile.
        self.environment.pop("PYTHONDONTWRITEBYTECODE", None)
        if source is not None:
            self.environment["PYTHONPATH"] = str(source.resolve())
        shown = self._ask_version()
        if not shown and source is None:
            self.environment["PYTHONPATH"] = str(ROOT)
            shown = self._ask_version()
        # An interpreted build prints an additional line.
        found = re.match(r"amqbroker (\S+) \((\w+)\)(\n|$)", shown)
        if found is None:
            sys.exit(f"{python} -m amqbroker --version says {shown!r}: is this version installed?")
        self.version, self.build = found[1], found[2]

    @classmethod
    def at(cls, path: Path, python: str) -> Installed:
        """Return the broker at `path`: a virtual environment, or a checkout run by `python`."""
        if (path / "amqbroker").is_dir():
            return cls(python, path)
        if not (path / "bin" / "python").exists():
            sys.exit(f"{path} is neither a checkout nor a virtual environment")
        return cls(str(path / "bin" / "python"))

    def _ask_version(self) -> str:
        """Return the `--version` output. Runs elsewhere so that local sources are not imported."""
        done = subprocess.run(
            [self.python, "-m", "amqbroker", "--version"],
            cwd="/",
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        return done.stdout.strip() if done.returncode == 0 else ""

    def __str__(self) -> str:
        return f"amqbroker {self.version} ({self.build})"


class Broker:
    """A broker process on its own port, with its data in `folder`/data and its log in `folder`/log.

    `arguments` are appended to its command line. Leaving the `with` block terminates the process.
    """

    def __init__(
        self, installed: Installed, folder: Path, port: int = 0, arguments: tuple[str, ...] = ()
    ) -> None:
        self.log = folder / "log"
        self.data = folder / "data"
        self._installed = installed
        self.port = port
        self.ready_at = 0.0
        with self.log.open("wb") as log:
            self.started_at = time.monotonic()
            self._process = subprocess.Popen(
                [
                    *(installed.python, "-m", "amqbroker"),
                    *("--bind", f"127.0.0.1:{port}", "--data-dir", str(self.data), *arguments),
                ],
                cwd="/",
                env=installed.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.pid = self._process.pid

    def look_ready(self) -> bool:
        """Return whether the log reports that the broker is ready, and if so set `port`."""
        found = READY.search(self.log.read_text())
        if found is not None:
            self.ready_at = time.monotonic()
            self.port = int(found[2])
            return True
        if self._process.poll() is not None or time.monotonic() > self.started_at + START_S:
            self.stop()
            sys.exit(f"the broker did not start:\n{self.log.read_text()}")
        return False

    def wait_ready(self) -> Broker:
        """Block until the broker is ready."""
        while not self.look_ready():
            time.sleep(0.001)
        return self

    @property
    def address(self) -> str:
        """The listener address, as `host:port`."""
        return f"127.0.0.1:{self.port}"

    def control(self, *words: str) -> None:
        """Run an `amqbroker ctl` command, and abort the benchmark if it fails."""
        subprocess.run(
            [self._installed.python, "-m", "amqbroker", "ctl", "--data-dir", self.data, *words],
            cwd="/",
            env=self._installed.environment,
            stdout=subprocess.DEVNULL,
            check=True,
        )

    def rss_kib(self) -> int:
        """Return the resident memory of the process, in KiB."""
        found = re.search(r"VmRSS:\s+(\d+) kB", Path(f"/proc/{self.pid}/status").read_text())
        return int(found[1]) if found else 0

    def open_sockets(self) -> int:
        """Return the number of open sockets, including listeners."""
        count = 0
        for name in os.listdir(f"/proc/{self.pid}/fd"):
            try:
                count += os.readlink(f"/proc/{self.pid}/fd/{name}").startswith("socket:")
            except FileNotFoundError:
                continue
        return count

    def stop(self) -> None:
        """Stop the broker with SIGTERM, as a service manager would."""
        self._process.terminate()
        try:
            self._process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def __enter__(self) -> Broker:
        return self.wait_ready()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.stop()


def build_amqload(folder: Path) -> Path:
    """Compile the load generator into `folder`, optimised unless CFLAGS says otherwise."""
    compiler = shutil.which("gcc") or shutil.which("cc")
    if compiler is None:
        sys.exit("a C compiler is needed: the load generator is written in C")
    amqload = folder / "amqload"
    flags = [*os.environ.get("CFLAGS", "-O2").split(), "-std=gnu11", "-Wall", "-Wextra"]
    subprocess.run([compiler, *flags, "-o", amqload, AMQLOAD_SOURCE], check=True)
    return amqload


def run_amqload(amqload: Path, address: str, *options: str) -> dict[str, float]:
    """Run the load generator once, and abort the benchmark if a message was lost."""
    done = subprocess.run(
        [str(amqload), "--uri", address, *options], capture_output=True, text=True, check=False
    )
    if done.returncode:
        sys.exit(f"amqload {' '.join(options)}: {done.stdout or done.stderr}")
    found: dict[str, float] = json.loads(done.stdout)
    return found


def percentile(values: Iterable[float], share: float) -> float:
    """Return the value below which the fraction `share` of the values lie."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


def median(values: Iterable[float]) -> float:
    """Return the median, or NaN if there are no values."""
    found = list(values)
    return statistics.median(found) if found else float("nan")


def table(heads: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    """Format a Markdown table with aligned columns."""
    lines = [list(heads), *(list(row) for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    return "\n".join("| " + " | ".join(map(str.ljust, line, widths)) + " |" for line in lines)


def parser_of(description: str | None) -> argparse.ArgumentParser:
    """Return an argument parser with the options common to benchmarks that start a broker."""
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--python",
        default=sys.executable,
        help="Python interpreter whose installed broker to measure (%(default)s)",
    )
    parser.add_argument("--json", action="store_true", help="print JSON instead of a table")
    return parser


def machine_line() -> str:
    """Return a short description of the CPU."""
    found = run_workloads.machine()
    return f"{found['model'] or 'unknown processor'}, {found['processors']} cores"
