"""Starts amqbroker for a run of a suite, and stops it afterwards."""

import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from interop.catalog import SUITE
from tests.support.ports import free_port
from tests.support.process import BrokerProcess

DEFAULT_COMMAND: Final = "{python} -m amqbroker serve --bind {bind} --data-dir {data}"


@contextmanager
def started(
    command: str = DEFAULT_COMMAND,
    *,
    python: str = sys.executable,
    cwd: Path = SUITE.parent,
    log_file: Path | None = None,
) -> Iterator[BrokerProcess]:
    """Run a broker on a free loopback port, with a temporary data directory.

    A package in `cwd` takes precedence over the one that is installed for `python`.
    """
    with TemporaryDirectory(prefix="amqbroker-interop-") as folder:
        port = free_port()
        data = Path(folder, "data")
        words = [
            word.replace("{python}", python)
            .replace("{bind}", f"127.0.0.1:{port}")
            .replace("{data}", str(data))
            for word in shlex.split(command)
        ]
        with BrokerProcess(words, data, python=python, cwd=cwd, log_file=log_file) as broker:
            yield broker
