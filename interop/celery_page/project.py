"""A Celery project assembled from the code blocks of a page."""

import importlib
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

WAIT_S: Final = 40.0
URL: Final = "amqp://guest:guest@127.0.0.1:5672//"


def files_of(page: Path, *headings: str) -> dict[str, str]:
    """Return the files in these sections. The first line of a code block names its file."""
    sections = dict(re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", page.read_text(), re.M | re.S))
    files: dict[str, str] = {}
    for heading in headings:
        for name, code in re.findall(r"```python\n# (\S+)\n(.*?)```", sections[heading], re.S):
            files[name] = files.get(name, "") + code
    return files


class Project:
    """A temporary directory with the files, and the processes that run in it."""

    def __init__(self, stack: ExitStack, files: dict[str, str], urls: dict[str, str]) -> None:
        self._stack = stack
        self.directory = Path(stack.enter_context(TemporaryDirectory(prefix="amqbroker-celery-")))
        shutil.copy(Path(__file__).with_name("shop.py"), self.directory)
        for name, code in {"calls": "", "log": "", **files}.items():
            path = self.directory / name
            path.parent.mkdir(exist_ok=True)
            path.write_text(re.sub(r'amqp://[^"]*', lambda url: urls[url[0]], code))

    def load(self) -> Any:
        """Import the project's `tasks` module, so that this process can send tasks."""
        sys.path.insert(0, str(self.directory))
        try:
            tasks = importlib.import_module("tasks")
            tasks.app.finalize()
            assert tasks.app.conf.broker_url  # Celery imports celeryconfig on first use.
        finally:
            sys.path.pop(0)
            for name in ("tasks", "celeryconfig", "shop"):
                sys.modules.pop(name, None)
        return tasks

    def python(self, *arguments: str) -> str:
        """Run Python in the project and return its output."""
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.directory,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
        )
        assert done.returncode == 0, (done.stdout + done.stderr)[-250:]
        return done.stdout

    def celery(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Start a Celery command, which is killed when the project is closed."""
        return self._stack.enter_context(self._running(arguments))

    def worker(self, app: str = "tasks") -> subprocess.Popen[bytes]:
        # Mingling only delays the start.
        return self.celery("-A", app, "worker", "--concurrency=2", "--without-mingle")

    @contextmanager
    def _running(self, arguments: tuple[str, ...]) -> Iterator[subprocess.Popen[bytes]]:
        with (self.directory / "log").open("ab") as log:
            process = subprocess.Popen(
                [sys.executable, "-m", "celery", *arguments],
                cwd=self.directory,
                env={**os.environ, "FLOWER_UNAUTHENTICATED_API": "true"},
                stdout=log,
                stderr=log,
                process_group=0,
            )
        try:
            yield process
        finally:
            kill(process)

    def calls(self, prefix: str) -> list[str]:
        """Return the logged calls that start with the prefix, in order."""
        names = (self.directory / "calls").read_text().split()
        return [name for name in names if name.startswith(prefix)]

    def release(self, name: str) -> None:
        (self.directory / name).touch()

    def expect(self, actual: Callable[[], object], wanted: object) -> None:
        """Wait until `actual` returns the wanted value."""
        deadline = time.monotonic() + WAIT_S
        while (found := actual()) != wanted:
            if time.monotonic() > deadline:
                print((self.directory / "log").read_text()[-2000:])
                raise AssertionError(f"expected {wanted}, got {found}")
            time.sleep(0.05)

    def expect_calls(self, prefix: str, *wanted: str) -> None:
        self.expect(lambda: self.calls(prefix), [prefix + name for name in wanted])


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kill a Celery command together with its pool."""
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
