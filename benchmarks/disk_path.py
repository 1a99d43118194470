"""Measure the CPU time of filling a durable queue, draining it, and writing to a stream.

    make bench ARGS="disk_path --against ../before"

Messages have 1 KiB, and 500 are unconfirmed at a time. The floor is a loop that parses nothing and
allocates nothing. To store, it reads the socket, computes the checksum, writes, and syncs once per
500 messages. To drain, it reads the file, computes the checksum, sends 250 messages at a time, and
finally deletes the file.
"""

import json
import os
import socket
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from _broker import machine_line, parser_of, table
from _testbed import Figures, Target, add_options, in_turns, testbed

from amqbroker.store.format.checksum import crc32

COUNT, WINDOW, PREFETCH = 200_000, 500, 250
# A body with its frames.
MESSAGE_BYTES = 1024 + 56
COMMON = f"--durable --persistent --size 1024 --count {COUNT}"
WORKLOADS = {
    "fill": f"--mode publish --confirms {WINDOW}",
    "drain": f"--mode drain --ack multi:50 --prefetch {PREFETCH} --delete",
    "stream": f"--mode publish --confirms {WINDOW} --queue-arg x-queue-type=stream --delete",
}


def evict(directory: Path) -> None:
    """Remove a directory's files from the page cache."""
    for path in directory.rglob("*"):
        # The broker may have deleted the file, and its control socket cannot be opened.
        with suppress(OSError), path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def measure(target: Target, is_cold: bool) -> Figures:
    found = {}
    for name, options in WORKLOADS.items():
        if name == "drain" and is_cold and target.data_dir:
            evict(target.data_dir)
        found[name] = target.load(*f"{COMMON} {options}".split())["broker_cpu_us_per_message"]
    return found


def floor_client(address: tuple[str, int]) -> None:
    data = bytearray(WINDOW * MESSAGE_BYTES)
    with socket.create_connection(address) as server:
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for _ in range(COUNT // WINDOW):
            server.sendall(data)
            server.recv(1)
        for _ in range(COUNT // PREFETCH):
            server.recv_into(data, PREFETCH * MESSAGE_BYTES, socket.MSG_WAITALL)
            server.send(b"!")


def floor() -> Figures:
    batch, part = bytearray(WINDOW * MESSAGE_BYTES), bytearray(PREFETCH * MESSAGE_BYTES)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        pool.submit(floor_client, listener.getsockname())
        with listener.accept()[0] as client, tempfile.TemporaryFile(buffering=0) as file:
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            started = time.thread_time()
            for _ in range(COUNT // WINDOW):
                client.recv_into(batch, 0, socket.MSG_WAITALL)
                crc32(batch)
                file.write(batch)
                os.fdatasync(file.fileno())
                client.send(b"!")
            filled = time.thread_time()
            file.seek(0)
            while file.readinto(part):
                crc32(part)
                client.sendall(part)
                client.recv(1)
        fill, drain = (filled - started) * 1e6 / COUNT, (time.thread_time() - filled) * 1e6 / COUNT
    return {"fill": fill, "drain": drain, "stream": fill}


def main() -> None:
    parser = parser_of(__doc__)
    add_options(parser)
    parser.add_argument(
        "--cold", action="store_true", help="evict amqbroker's files before a drain"
    )
    options = parser.parse_args()
    with testbed(options) as bed:
        runs = {
            name: partial(measure, target, options.cold) for name, target in bed.targets.items()
        }
        results = in_turns(runs | {"floor": floor}, options.rounds)
    rows = [[name, *(f"{each[name]:.2f}" for each in results.values())] for name in WORKLOADS]
    text = f"{machine_line()}\n\n{table(['CPU µs per message', *results], rows)}"
    print(json.dumps(results) if options.json else text)


if __name__ == "__main__":
    main()
