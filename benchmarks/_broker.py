"""Shared benchmark helpers: the broker to measure, the amqload load generator and result tables.

The broker runs in its own process as `python -m amqbroker`, just as users run it. The installed
package is used if there is one, and otherwise this repository.
"""

import argparse
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from load import run_workloads

ROOT = Path(__file__).resolve().parents[1]
# `tests` must come from this repository, but an installed amqbroker takes precedence over its own.
sys.path.insert(0, str(ROOT))
from tests.support.process import BrokerProcess  # noqa: E402 (needs the path above)

sys.path.append(sys.path.pop(0))

AMQLOAD_SOURCE = ROOT / "tools" / "amqload.c"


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

    def broker(self, folder: Path, port: int = 0, arguments: Sequence[str] = ()) -> BrokerProcess:
        """Return a broker that is not started yet, with its data in `folder`/data."""
        data = folder / "data"
        options = ("--bind", f"127.0.0.1:{port}", "--data-dir", str(data), *arguments)
        return BrokerProcess(
            [self.python, "-m", "amqbroker", *options],
            data,
            python=self.python,
            environment=self.environment,
            cwd=Path("/"),
            detached=True,
        )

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


def rss_kib(broker: BrokerProcess) -> int:
    """Return a broker's resident memory."""
    return broker.resident_bytes() // 1024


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
    return "\n".join(
        "| " + " | ".join(map(str.ljust, line, widths, strict=False)) + " |" for line in lines
    )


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
