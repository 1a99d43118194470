"""A fork server that starts test brokers quickly by avoiding repeated imports.

Each test process has one fork server, which imports the broker once, forks for every start, and
exits with the test process. The brokers share only the imported modules and the hash seed. Tests of
the command itself run `python -m amqbroker` instead.
"""

import atexit
import gc
import os
import resource
import subprocess
import sys
import threading
from contextlib import suppress
from functools import cache
from importlib import import_module
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from multiprocessing.reduction import recv_handle, send_handle
from pathlib import Path
from typing import NoReturn

# The modules to preload, including those that a broker imports lazily.
IMPORTED = (
    "amqbroker.cli",
    "amqbroker.lifecycle.startup",
    "amqbroker.config.yaml_tree",
    "amqbroker.api.server",
    "amqbroker.server.cluster.zookeeper",
    "anyio._backends._asyncio",
    "concurrent.futures.thread",
)


class ForkServer:
    """The test process's handle to its fork server."""

    def __init__(self) -> None:
        self._connection, other = Pipe()
        # Tests may start brokers from several threads.
        self._lock = threading.Lock()
        with other:
            self._process = subprocess.Popen(
                [sys.executable, "-m", __name__, str(other.fileno())],
                pass_fds=[other.fileno()],
                cwd=Path(__file__).parents[2],
                start_new_session=True,
            )
        atexit.register(self._end)

    def _end(self) -> None:
        self._connection.close()
        self._process.wait()

    def start(
        self, arguments: list[str], environment: dict[str, str], file_size_bytes_max: int | None
    ) -> tuple[int, int, int]:
        """Start a broker. Return its pid, a pipe to its stdin and a pipe from its stderr."""
        stdin, to_stdin = os.pipe()
        log, stderr = os.pipe()
        with self._lock:
            self._connection.send((arguments, environment, os.getcwd(), file_size_bytes_max))
            for each in (stdin, stderr):
                send_handle(self._connection, each, self._process.pid)
                os.close(each)
            return self._connection.recv(), to_stdin, log

    def wait(self, pid: int) -> int:
        """Reap a broker that has exited and return its exit code, negative for a signal."""
        with self._lock:
            self._connection.send(pid)
            return self._connection.recv()


fork_server = cache(ForkServer)


def main(connection: Connection) -> None:
    """Serve requests to fork and reap brokers until the test process exits."""
    for name in IMPORTED:
        import_module(name)
    for name in ("uvloop", "amqbroker.server.encryption.aes"):
        # These need optional dependencies.
        with suppress(ModuleNotFoundError):
            import_module(name)
    # Otherwise a garbage collection would trigger copy-on-write for all this memory in each broker.
    gc.freeze()
    while True:
        try:
            request = connection.recv()
        except EOFError:
            return
        if isinstance(request, int):
            _, status = os.waitpid(request, 0)
            connection.send(os.waitstatus_to_exitcode(status))
            continue
        stdin, stderr = recv_handle(connection), recv_handle(connection)
        pid = os.fork()
        if pid == 0:
            connection.close()
            run(stdin, stderr, *request)
        os.close(stdin)
        os.close(stderr)
        connection.send(pid)


def run(
    stdin: int,
    stderr: int,
    arguments: list[str],
    environment: dict[str, str],
    directory: str,
    file_size_bytes_max: int | None,
) -> NoReturn:
    """Run the `amqbroker` command in the forked child."""
    os.setsid()
    for each, number in ((stdin, 0), (stderr, 2)):
        os.dup2(each, number)
        os.close(each)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    if file_size_bytes_max is not None:
        # Python ignores SIGXFSZ, so a write beyond the limit fails with EFBIG.
        resource.setrlimit(resource.RLIMIT_FSIZE, (file_size_bytes_max,) * 2)
    sys.exit(import_module("amqbroker.cli").main(arguments, prog_name="amqbroker"))


if __name__ == "__main__":
    main(Connection(int(sys.argv[1])))
