"""Saves a page's programs and types its commands, in the order of the page."""

import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import NamedTemporaryFile

from tests.support.polling import wait_until

WAIT_S = 120
ADDRESS = "127.0.0.1:5672"
TRIAL = "amqbroker cluster trial"


class Command:
    """A process and its output. Closing `stack` ends the process and its children."""

    def __init__(self, stack: ExitStack, line: str, directory: Path) -> None:
        self._log = stack.enter_context(NamedTemporaryFile())  # noqa: SIM115 (the stack closes it)
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.process = subprocess.Popen(
            shlex.split(line),
            cwd=directory,
            env=os.environ | {"PATH": path, "PYTHONUNBUFFERED": "1", "TMPDIR": str(directory)},
            stdout=self._log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        stack.callback(self._end)

    def _end(self) -> None:
        print(self.process.args[:3], self.output()[-1500:])
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def output(self) -> str:
        return Path(self._log.name).read_text()

    def expect(self, text: str) -> None:
        def is_decided() -> bool:
            return self.process.poll() is not None or text in self.output()

        wait_until(is_decided, f"the output has {text!r}", WAIT_S)
        assert text in self.output(), self.output()

    def finish(self) -> None:
        assert self.process.wait(WAIT_S) == 0, self.output()


def follow(
    page: Path, directory: Path, replacements: dict[str, str], trial: Command | None = None
) -> None:
    """Follow a page. `trial` is the cluster that it has the reader start in another terminal."""
    text = page.read_text()
    for old, new in replacements.items():
        text = text.replace(old, new)
    for language, block in re.findall(r"^```(\w*)\n(.*?)^```$", text, re.M | re.S):
        if language == "python":
            (directory / block.split()[1]).write_text(block)
        elif language == "console":
            for exchange in re.split(r"^\$ ", block, flags=re.M)[1:]:
                line, *outputs = exchange.splitlines()
                if line == TRIAL:
                    trial.expect(*outputs)
                elif not re.match(r"\w+=\S+$", line):  # `replacements` expands the variables.
                    _type(line, outputs, directory)


def _type(line: str, outputs: list[str], directory: Path) -> None:
    with ExitStack() as stack:
        command = Command(stack, line, directory)
        for output in outputs:
            if output == "^C":
                command.process.send_signal(signal.SIGINT)
            else:
                command.expect(output)
        if outputs[-1:] != ["^C"]:
            command.finish()
