"""Measure the pause that a mass disconnect causes in an echo server on the broker's event loop.

    make bench ARGS="disconnect_baseline --connections 19000"

The server has no broker code, so this is a lower bound for "all disconnect" in stalls.py.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import multiprocessing
import os
import signal
import socket
from contextlib import suppress
from importlib.util import find_spec

import anyio
from cluster_stalls import main_thread_cpu_s
from connections import raise_file_limit

BACKLOG = 4096
# The event loop reads the sockets in one iteration, and closes them in the following ones.
REQUESTS = 10


class Echo(asyncio.Protocol):
    """Greets with two bytes. A client that leaves one unread resets the connection on closing."""

    def connection_made(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        transport.write(b"..")

    def data_received(self, data: bytes) -> None:
        self._transport.write(data)


def serve(listener: socket.socket) -> None:
    """Run the server until its process is killed."""

    async def accept() -> None:
        await asyncio.get_running_loop().create_server(Echo, sock=listener, backlog=BACKLOG)
        await anyio.sleep_forever()

    gc.disable()
    anyio.run(accept, backend_options={"use_uvloop": find_spec("uvloop") is not None})


def longest_pause_ms(pid: int, address: tuple[str, int], count: int) -> float:
    """Reset `count` connections at once. Return the most CPU time that a request waited for."""
    probe = socket.create_connection(address)
    probe.recv(2)
    clients = [socket.create_connection(address) for _ in range(count)]
    for client in clients:
        client.recv(1)
    os.kill(pid, signal.SIGSTOP)
    os.waitpid(pid, os.WUNTRACED)
    for client in clients:
        client.close()
    with suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    pauses_s = []
    for _ in range(REQUESTS):
        before = main_thread_cpu_s(pid)
        probe.send(b".")
        os.kill(pid, signal.SIGCONT)
        probe.recv(1)
        pauses_s.append(main_thread_cpu_s(pid) - before)
    return 1e3 * max(pauses_s)


def main() -> None:
    """Print the longest pause."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--connections", type=int, default=19_000, help="(%(default)s)")
    parser.add_argument("--json", action="store_true", help="print JSON")
    options = parser.parse_args()
    raise_file_limit(options.connections)
    listener = socket.create_server(("127.0.0.1", 0), backlog=BACKLOG)
    server = multiprocessing.get_context("fork").Process(target=serve, args=(listener,))
    server.start()
    try:
        pause_ms = longest_pause_ms(server.pid, listener.getsockname(), options.connections)
    finally:
        server.kill()
    print(json.dumps({"pause_ms": pause_ms}) if options.json else f"{pause_ms:.0f} ms")


if __name__ == "__main__":
    main()
