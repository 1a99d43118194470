"""Measure how TLS clients that give up after 3 s, and retry after 1 s, get into a busy broker.

    python benchmarks/reconnect_storm.py
    python benchmarks/reconnect_storm.py --aio-pika --clients 1000

By default, minimal clients arrive at one node within a second. With --aio-pika, robust connections
are opened to one node of a cluster, which is then killed, and they fail over to the busy node. That
needs Debian's zookeeper. Meanwhile, a connected client in another process times its confirms.
If "clients' CPU" is near 100%, they are the bottleneck.
"""

import argparse
import asyncio
import logging
import multiprocessing
import os
import random
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import uvloop
from _broker import Installed, build_amqload, machine_line, percentile, table
from connections import raise_file_limit
from pamqp.commands import Connection
from pamqp.frame import marshal
from production.client import CONFIRM_SELECT, PASSWORD, USER, Client, message
from production.deployment import HOST, Deployment

RETRY_S, BASELINE_S, INTERVAL_S = 1, 2, 4
# The minimal clients must take less CPU time than the broker, so they verify no certificate, and
# use no transport of asyncio.
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE
# Each request, and the method id of its reply.
LOGIN = [
    (b"AMQP\0\0\x09\x01", bytes([10])),
    (marshal(Connection.StartOk(response=f"\0{USER}\0{PASSWORD}"), 0), bytes([30])),
    (marshal(Connection.TuneOk(1, 4096), 0) + marshal(Connection.Open(), 0), bytes([41])),
]


class Session:
    """A minimal client's TLS state. An unanswered ClientHello is sent again on the next socket,
    because computing one for each attempt would take more than a core.
    """

    def __init__(self, *, has_tls: bool) -> None:
        self._input, self._output = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = TLS.wrap_bio(self._input, self._output) if has_tls else None
        self.is_answered = False
        if self._tls is not None:
            with suppress(ssl.SSLWantReadError):
                self._tls.do_handshake()
        self._hello = self._output.read()

    async def log_in(self, client: socket.socket) -> None:
        """Open an AMQP connection. Raises OSError."""
        if self._tls is not None:
            client.send(self._hello)
            await self._complete(client, self._tls.do_handshake)
        for request, method in LOGIN:
            if self._tls is None:
                client.send(request)
                reply = await self._receive(client)
            else:
                self._tls.write(request)
                client.send(self._output.read())
                reply = await self._complete(client, partial(self._tls.read, 4096))
            if reply[10:11] != method:
                raise ConnectionError

    async def _complete(self, client: socket.socket, operation: Callable[[], bytes]) -> bytes:
        while True:
            self._input.write(await self._receive(client))
            with suppress(ssl.SSLWantReadError):
                return operation()

    async def _receive(self, client: socket.socket) -> bytes:
        if not (data := await asyncio.get_running_loop().sock_recv(client, 16384)):
            raise ConnectionError
        self.is_answered = True
        return data


async def probe(port: int, path: Path) -> None:
    """Write the time and the latency of each confirm to a file."""
    _, client = await asyncio.get_running_loop().create_connection(Client, HOST, port)
    await client.log_in()
    await client.call(CONFIRM_SELECT, b"\0")
    frames = message(await client.declare_exclusive(), b"", is_persistent=False)
    with path.open("w", buffering=1) as file:
        while True:
            started_at = time.monotonic()
            await client.publish(frames)
            print(started_at, time.monotonic() - started_at, file=file)
            await asyncio.sleep(0.01)


class Storm:
    """The clients, and the times of their logins to the first node."""

    def __init__(self, deployment: Deployment, options: argparse.Namespace) -> None:
        self._deployment, self._options = deployment, options
        self._clients: list[object] = []
        self._port = deployment.nodes[-1].tls_port
        self.logins: list[float] = []
        count = 0 if options.aio_pika else options.clients
        self._sessions = [Session(has_tls=not options.plain) for _ in range(count)]

    async def _log_in(self, session: Session) -> None:
        port = self._deployment.nodes[0].port if self._options.plain else self._port
        await asyncio.sleep(random.random())
        while True:
            client = socket.socket()
            try:
                async with asyncio.timeout(self._options.timeout):
                    client.setblocking(False)
                    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    await asyncio.get_running_loop().sock_connect(client, (HOST, port))
                    await session.log_in(client)
            except OSError:
                client.close()
                if session.is_answered:
                    session = Session(has_tls=not self._options.plain)
                await asyncio.sleep(RETRY_S)
            else:
                self._clients.append(client)
                self.logins.append(time.monotonic())
                return

    async def open_robust_connections(self) -> None:
        import aio_pika
        from yarl import URL

        url = URL(f"amqps://{USER}:{PASSWORD}@{HOST}/?reconnect_interval={RETRY_S}&fail_fast=0")

        class Failover(aio_pika.RobustConnection):
            url = property(lambda _: url.with_port(self._port), lambda *_: None)

        for _ in range(self._options.clients):
            connection = await aio_pika.connect_robust(
                ssl_context=self._deployment.tls,
                timeout=self._options.timeout,
                connection_class=Failover,
            )
            self._clients.append((connection, await connection.channel()))
            connection.reconnect_callbacks.add(lambda _: self.logins.append(time.monotonic()))

    async def run(self) -> None:
        options, nodes = self._options, self._deployment.nodes
        if options.aio_pika:
            self._port = nodes[0].tls_port
            os.kill(nodes[-1].pid, signal.SIGKILL)
        else:
            self._clients += [asyncio.create_task(self._log_in(each)) for each in self._sessions]
        deadline = time.monotonic() + options.seconds
        while len(self.logins) < options.clients and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(0.1)


def report(logins: list[float], latencies: Path, started_at: float, ended_at: float) -> None:
    samples = [tuple(map(float, line.split())) for line in latencies.read_text().splitlines()]
    rows = []
    for second in range(-INTERVAL_S, int(ended_at - started_at) + 1, INTERVAL_S):
        start = max(second, -BASELINE_S) + started_at
        end = min(second + INTERVAL_S + started_at, ended_at)
        rate = sum(start <= at < end for at in logins) / (end - start)
        taken = [each * 1000 for at, each in samples if start <= at < end] or [float("nan")]
        figures = [rate, *(percentile(taken, share) for share in (0.5, 0.99, 1))]
        rows.append([f"{second} s" if second >= 0 else "before", *map("{:.1f}".format, figures)])
    print(table(["from", "logins a second", "confirm p50, ms", "p99", "longest"], rows))


def measure(stack: ExitStack, installed: Installed, options: argparse.Namespace) -> bool:
    deployment = Deployment(stack, 3 if options.aio_pika else 1, 0, watermark_mib=4096)
    amqload, latencies = build_amqload(deployment.directory), deployment.directory / "latencies"
    # On some virtual machines, the default of X25519 takes ten times as long.
    for context in (TLS, deployment.tls):
        context.set_ecdh_curve("prime256v1")
    deployment.start(installed)
    port = deployment.nodes[0].port
    fork = multiprocessing.get_context("fork")
    prober = fork.Process(target=lambda: asyncio.run(probe(port, latencies)))
    prober.start()
    stack.callback(prober.kill)
    storm, run = Storm(deployment, options), uvloop.new_event_loop().run_until_complete
    if options.aio_pika:
        run(storm.open_robust_connections())
    line = f"--uri {HOST}:{port} --user {USER} --pass {PASSWORD} --seconds {options.seconds + 60} "
    line += "".join(f"--{n} {options.producers} " for n in ("producers", "consumers", "queues"))
    line += "--confirms 100 --ack each --prefetch 100 --size 1024"
    load = stack.enter_context(subprocess.Popen([amqload, *line.split()]))
    stack.callback(load.kill)
    run(asyncio.sleep(1 + BASELINE_S))
    started_at, cpu_s = time.monotonic(), time.process_time()
    run(storm.run())
    taken_s, cpu_s = time.monotonic() - started_at, time.process_time() - cpu_s
    report(storm.logins, latencies, started_at, started_at + taken_s)
    print(f"\n{len(storm.logins):,} of {options.clients:,} clients got in within {taken_s:.1f} s")
    print(f"clients' CPU: {cpu_s / taken_s:.0%}", flush=True)
    if load.poll() is not None or not prober.is_alive():
        sys.exit("a connected client has failed")
    return len(storm.logins) >= options.clients


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--python", default=sys.executable, help="the interpreter that runs amqbroker")
    add("--checkout", type=Path, help="measure another checkout or virtual environment")
    add("--clients", type=int, default=5000)
    add("--producers", type=int, default=10, help="of the load, each with a consumer (10)")
    add("--seconds", type=float, default=60, help="the longest time for the storm (60)")
    add("--timeout", type=float, default=3, help="seconds for each attempt (3)")
    kinds = parser.add_mutually_exclusive_group()
    kinds.add_argument("--plain", action="store_true", help="connect without TLS")
    kinds.add_argument("--aio-pika", action="store_true")
    options = parser.parse_args()
    raise_file_limit(2 * options.clients + 1000)
    logging.disable()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    python = options.python
    installed = Installed.at(options.checkout, python) if options.checkout else Installed(python)
    print(f"{installed} on {machine_line()}\n", flush=True)
    with ExitStack() as stack:
        has_ended = measure(stack, installed, options)
    # Robust connections would keep reconnecting during an orderly exit.
    os._exit(0 if has_ended else 1)


if __name__ == "__main__":
    main()
