"""Runs `amqbroker ctl migrate` as a process that a scenario can interrupt."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from interop.links.servers import Server
from interop.rabbitmq_comparison.brokers import Node
from tests.support.process import BrokerProcess

#: The longest time to wait for each step. A million messages take minutes on a slow machine.
TIMEOUT_S: Final = 900


def command_line(ours: Server[BrokerProcess], theirs: Server[Node], *options: str) -> list[str]:
    ctl = [sys.executable, "-m", "amqbroker", "ctl", "--data-dir", str(ours.process.data_dir)]
    return [*ctl, "migrate", f"http://guest:guest@127.0.0.1:{theirs.api.port}", *options]


@contextmanager
def running(
    ours: Server[BrokerProcess], theirs: Server[Node], *options: str
) -> Iterator[subprocess.Popen[bytes]]:
    """Start the command, with its rows as JSON in a pipe. Kill it on exit if it still runs."""
    # A shell starts background jobs with SIGINT ignored, and the command would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    words = command_line(ours, theirs, "--json", *options)
    with subprocess.Popen(words, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def press_ctrl_c(process: subprocess.Popen[bytes]) -> None:
    """Interrupt the command, and wait until it has exited."""
    assert process.poll() is None, f"the command has already exited with {process.returncode}"
    process.send_signal(signal.SIGINT)
    process.communicate(timeout=TIMEOUT_S)
