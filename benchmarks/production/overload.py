"""The receivers and the checks of one cell of benchmarks/overload.py."""

import asyncio
import http.client
import json
import os
import signal
import socket
import struct
import time
from base64 import b64encode
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple

from production import client as amqp
from production.client import Client, long, message, method, short
from production.deployment import HOST, Deployment
from production.run import FREEZE_S, SLOW_SYNC_MS

# The number of nodes that each path needs.
PATHS = {
    "links": 1,
    "ctl": 1,
    "http": 1,
    "remote": 3,
    "mirrors": 3,
    "consumers": 1,
    "get": 1,
    "stream": 1,
    "tls": 1,
    "later": 1,
}
PACES = ("fast", "slow", "stalled")
WATERMARK_MIB, KILL_MIB = 410, 3072
SLOW_S, RECOVERY_S = 0.5, 10
AUTHORIZATION = "Basic " + b64encode(f"{amqp.USER}:{amqp.PASSWORD}".encode()).decode()
BUFFER = memoryview(bytearray(1 << 20))


class Cell(NamedTuple):
    path: str
    kib: int
    receivers: int
    pace: str


def narrow_socket() -> socket.socket:
    """Return a socket whose kernel buffers are as small as on a network, unlike on loopback."""
    created = socket.socket()
    created.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 8960)
    created.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 * 1024)
    return created


class Receiver(asyncio.BufferedProtocol):
    """Takes over a connection, and discards its input. `done` tells whether `size` bytes came."""

    def __init__(self, transport: asyncio.Transport, size: int, pace: str) -> None:
        self._transport, self._size, self._pace = transport, size, pace
        self._received, self._started_at = 0, 0.0
        self.done = asyncio.get_running_loop().create_future()
        transport.set_protocol(self)
        if pace == "stalled":
            transport.pause_reading()

    def get_buffer(self, sizehint: int) -> memoryview:
        return BUFFER

    def buffer_updated(self, nbytes: int) -> None:
        loop = asyncio.get_running_loop()
        if self._received < 1024:
            self._started_at = loop.time()
        self._received += nbytes
        if self._received >= self._size:
            self._finish()
        elif self._pace == "slow":
            self._transport.pause_reading()
            due_at = self._started_at + SLOW_S * self._received / self._size
            loop.call_at(due_at, self._transport.resume_reading)

    def connection_lost(self, error: Exception | None) -> None:
        self._finish()

    def _finish(self) -> None:
        if not self.done.done():
            self.done.set_result(self._received >= self._size)


async def accept_link(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
    """Answer a shovel up to its confirm.select, and return the confirm of its first message."""
    await reader.readexactly(8)
    writer.write(method((10, 10), b"\0\x09" + long(b"") + long(b"PLAIN") + long(b"en_US")))
    code, fields = None, {amqp.OPEN: b"\0", amqp.CHANNEL_OPEN: bytes(4)}
    while code != amqp.CONFIRM_SELECT:
        _, channel, size = amqp.FRAME_START.unpack(await reader.readexactly(7))
        code = struct.unpack_from(">HH", await reader.readexactly(size + 1))
        if code == amqp.START_OK:
            writer.write(method((10, 30), struct.pack(">HIH", 0, 131072, 0)))
        elif code != amqp.TUNE_OK:
            reply = struct.pack(">HH", code[0], code[1] + 1) + fields.get(code, b"")
            writer.write(amqp.frame(amqp.METHOD_FRAME, reply, channel))
    return amqp.frame(amqp.METHOD_FRAME, struct.pack(">HHQ?", *amqp.ACK, 1, False), channel)


class Trial:
    """Runs cells on one deployment. Receivers acknowledge nothing, so cells can share messages."""

    def __init__(self, deployment: Deployment) -> None:
        self._nodes, self._tls = deployment.nodes, deployment.tls
        self._queues: list[str] = []
        self._shape = (0, 0)

    async def run(self, cell: Cell, timeout_s: float) -> str:
        """Run a cell, set `peaks_mib` and `waits`, and return its problems."""
        self._cell, self._size, self._problems = cell, cell.kib * 1024, {}
        self._reset_figures()
        watches = [
            asyncio.create_task(each) for each in (self._watch_memory(), self._watch_nodes())
        ]
        try:
            for step, limit_s in (
                (self._fill, timeout_s),
                (self._overload, timeout_s),
                (self._recover, RECOVERY_S),
            ):
                with ExitStack() as self._stack:
                    await asyncio.wait_for(step(), limit_s)
        except (OSError, RuntimeError) as error:
            self._problems[f"{step.__name__[1:]}: {error!r:.80}"] = None
        for watch in watches:
            watch.cancel()
        self._read_peaks()
        if max(self.peaks_mib) >= 1.5 * WATERMARK_MIB:
            self._problems["memory"] = None
        return "; ".join(self._problems)

    def _reset_figures(self) -> None:
        self.peaks_mib, self.waits = [0] * len(self._nodes), {}
        for node in self._nodes:
            Path(f"/proc/{node.pid}/clear_refs").write_text("5")

    def _read_peaks(self) -> None:
        for index, node in enumerate(self._nodes):
            with suppress(OSError, IndexError):
                status = Path(f"/proc/{node.pid}/status").read_text()
                self.peaks_mib[index] = int(status.split("VmHWM:")[1].split()[0]) // 1024
                if self.peaks_mib[index] > KILL_MIB:
                    os.kill(node.pid, signal.SIGKILL)

    async def _watch_memory(self) -> None:
        while True:
            self._read_peaks()
            await asyncio.sleep(0.1)

    async def _watch_nodes(self) -> None:
        while len(self._nodes) > 1:
            try:
                if sum(each["running"] for each in await self._http("GET", "nodes")) < len(
                    self._nodes
                ):
                    self._problems["a node dropped out"] = None
            except OSError, RuntimeError:
                self._problems["the list of nodes was unavailable"] = None
            await asyncio.sleep(0.5)

    async def _http(self, verb: str, path: str, document: object = None) -> list:
        def call() -> list:
            headers = {"Authorization": AUTHORIZATION, "Content-Type": "application/json"}
            with closing(http.client.HTTPConnection(HOST, self._nodes[0].http_port, 30)) as server:
                server.request(verb, f"/api/{path}", document and json.dumps(document), headers)
                response = server.getresponse()
                if response.status >= 300:
                    raise RuntimeError(f"{verb} {path}: {response.read()}")
                return json.loads(response.read() or "[]")

        return await asyncio.to_thread(call)

    async def _open(self, port: int, is_narrow: bool) -> tuple[asyncio.Transport, Client]:
        loop, created = (
            asyncio.get_running_loop(),
            narrow_socket() if is_narrow else socket.socket(),
        )
        created.setblocking(False)
        created.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await loop.sock_connect(created, (HOST, port))
        tls = {"ssl": self._tls, "server_hostname": HOST} if port == self._nodes[0].tls_port else {}
        transport, client = await loop.create_connection(Client, sock=created, **tls)
        self._stack.callback(transport.abort)
        return transport, client

    async def _log_in(
        self, node: int = 0, is_narrow: bool = False
    ) -> tuple[asyncio.Transport, Client]:
        port = self._nodes[node].tls_port if self._cell.path == "tls" else self._nodes[node].port
        transport, client = await self._open(port, is_narrow)
        await client.log_in()
        await client.call(amqp.CONFIRM_SELECT, b"\0")
        return transport, client

    async def _fill(self) -> None:
        path, kib, count, _ = self._cell
        _, admin = await self._log_in()
        await admin.declare("small", "classic")
        if self._shape != (kib, count) or path == "links":
            self._shape = kib, count
            for queue in self._queues:
                await admin.delete(queue)
            queue_count = {"stream": 1, "mirrors": count}.get(path, count + 1)
            self._queues = [f"{kib}-{count}-{self._cell.pace}-{n}" for n in range(queue_count)]
            for queue in self._queues:
                await admin.declare(
                    queue, {"stream": "stream", "mirrors": "quorum"}.get(path, "classic")
                )
                if path == "mirrors":
                    await admin.bind(queue, "amq.fanout")
                # Later messages push a stream's first one out of memory.
                for _ in range({"stream": 2 + 16384 // kib, "mirrors": 0}.get(path, 1)):
                    await admin.publish(message(queue, b"x" * self._size))
        await admin.publish(message("small"))

    async def _overload(self) -> None:
        path, _, count, pace = self._cell
        if path == "mirrors":
            healthy = [asyncio.create_task(self._fan_out())]
        else:
            start = self._start_link if path == "links" else self._start_receiver
            queues = self._queues * (count + 1)
            self._all_connected = asyncio.get_running_loop().create_future()
            others = [await start(queue, pace) for queue in queues[:count]]
            self._all_connected.set_result(None)
            await asyncio.sleep(1 if pace == "stalled" else 0)
            healthy = [await start(queues[count], "fast"), *(others if pace != "stalled" else ())]
        started_at = time.monotonic()
        await self._consume_small()
        self.waits["small"] = time.monotonic() - started_at
        if not all(await asyncio.gather(*healthy)):
            raise RuntimeError("a healthy receiver was disconnected")
        self.waits["all"] = time.monotonic() - started_at
        for queue in self._queues if path == "links" else ():
            await self._http("DELETE", f"parameters/shovel/%2F/{queue}")

    async def _recover(self) -> None:
        has_alarm = True
        while has_alarm:
            await asyncio.sleep(0.2)
            has_alarm = any(
                each.get("mem_alarm", True) for each in await self._http("GET", "nodes")
            )
        await (await self._log_in())[1].publish(message("small"))
        await self._consume_small()

    async def _consume_small(self) -> None:
        (_, client), arrived = await self._log_in(int(len(self._nodes) > 1)), asyncio.Event()
        client.on_message = lambda *_: arrived.set()
        await client.consume("small")
        await arrived.wait()
        await client.close()

    async def _fan_out(self) -> bool:
        (_, publisher), node = await self._log_in(), self._nodes[2]
        if self._cell.pace == "slow":
            node.set_sync_ms(*SLOW_SYNC_MS)
            self._stack.callback(node.set_sync_ms, 0, 0)
        confirm = asyncio.create_task(
            publisher.publish(message("", b"x" * self._size, exchange="amq.fanout"))
        )
        if self._cell.pace == "stalled":
            os.kill(node.pid, signal.SIGSTOP)
            await asyncio.sleep(FREEZE_S)
            os.kill(node.pid, signal.SIGCONT)
        await confirm
        return True

    async def _start_receiver(self, queue: str, pace: str) -> asyncio.Future:
        path, node = self._cell.path, self._nodes[0]
        if path == "ctl":
            address = str(node.directory / "data" / "control.sock")
            transport, _ = await asyncio.get_running_loop().create_unix_connection(Client, address)
            self._stack.callback(transport.abort)
            arguments = {"vhost": "/", "name": queue, "body_bytes_max": self._size}
            request = (
                json.dumps({"version": 1, "command": "peek", "arguments": arguments}).encode()
                + b"\n"
            )
        elif path == "http":
            transport, _ = await self._open(node.http_port, pace != "fast")
            body = json.dumps(
                {
                    "count": 1,
                    "ackmode": "reject_requeue_true",
                    "encoding": "auto",
                    "truncate": self._size,
                }
            )
            request = (
                f"POST /api/queues/%2F/{queue}/get HTTP/1.1\r\nHost: {HOST}\r\n"
                f"Authorization: {AUTHORIZATION}\r\nContent-Type: application/json\r\n"
                f"Connection: close\r\nContent-Length: {len(body)}\r\n\r\n{body}"
            ).encode()
        else:
            transport, client = await self._log_in(int(path == "remote"), pace != "fast")
            if path == "later":
                await self._work_on_first_message(client)
            await client.call(amqp.QOS, struct.pack(">IHB", 0, 1, 0))
            table = short("x-stream-offset") + b"S" + long(b"first") if path == "stream" else b""
            request = method(amqp.CONSUME, b"\0\0" + short(queue) + b"\0\0" + long(table))
            if path == "get":
                request = method((60, 70), b"\0\0" + short(queue) + b"\0")
        self._all_connected.add_done_callback(lambda _: transport.write(request))
        return Receiver(transport, self._size, pace).done

    async def _work_on_first_message(self, client: Client) -> None:
        queue, arrived = await client.declare_exclusive(), asyncio.Event()
        client.on_message = lambda *_: arrived.set()
        await client.publish(message(queue))
        await client.consume(queue, prefetch=1)
        await arrived.wait()

    async def _start_link(self, queue: str, pace: str) -> asyncio.Future:
        done, stack = asyncio.get_running_loop().create_future(), self._stack

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            stack.callback(writer.transport.abort)
            with suppress(OSError, EOFError, asyncio.CancelledError):
                confirm = await accept_link(reader, writer)
                is_complete = await Receiver(writer.transport, self._size, pace).done
                if is_complete:
                    writer.write(confirm)
                if not done.done():
                    done.set_result(is_complete)
                # A writer closes its socket when it is freed.
                stack.callback(writer.close)

        listening = socket.socket() if pace == "fast" else narrow_socket()
        listening.bind((HOST, 0))
        stack.callback((await asyncio.start_server(serve, sock=listening)).close)
        uri = f"amqp://{HOST}:{listening.getsockname()[1]}?heartbeat=0"
        value = {"src-uri": "amqp://", "src-queue": queue, "dest-uri": uri, "dest-exchange": "sink"}
        await self._http("PUT", f"parameters/shovel/%2F/{queue}", {"value": value})
        return done
