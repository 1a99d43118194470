"""Measure an export and an import, and the cost of a tail that nobody reads.

    python benchmarks/saved_messages.py
    python benchmarks/saved_messages.py --parts copy --messages 100000 --json

copy  Fill a queue with persistent messages that have unique ids and headers, export it, import the
      file into a second queue, and compare checksums of what a consumer receives from each queue.
tail  Run W1 and W3 without a tail, and with a full one on their queue or the default exchange.
      `--tails none` also measures a release that has no tails.
"""

import argparse
import hashlib
import json
import os
import struct
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

from _broker import Installed, build_amqload, machine_line, median, parser_of, run_amqload, table
from load.run_workloads import WORKLOADS, cpu_seconds
from pamqp.commands import Basic

from tests.support.admin.control import ask, rows
from tests.support.process import BrokerProcess

PUBLISHES_PER_WRITE = 1000
FRAME = struct.Struct(">BHI")
# The queue that amqload uses for each workload.
QUEUES = {"W1": "amqload-t-0", "W3": "amqload-d-0"}
# The column `times_ms` of `read_tail`.
TIMES_COLUMN = 6

Figures = dict[str, dict[str, float]]


def frame(kind: int, payload: bytes) -> bytes:
    return FRAME.pack(kind, 1, len(payload)) + payload + b"\xce"


def fill(broker: BrokerProcess, count: int, size: int) -> None:
    """Publish JSON bodies with a content type, two headers and a message id."""
    channel = broker.channel()
    for name in ("original", "copy"):
        channel.declare_queue(name, durable=True)
    method = frame(1, b"\0\x3c\0\x28\0\0\0\x08original\0")
    for start in range(0, count, PUBLISHES_PER_WRITE):
        frames = []
        for number in range(start, min(count, start + PUBLISHES_PER_WRITE)):
            body = b'{"order": %d, "note": "ok"}'.ljust(size - 7) % number
            entries = b"\6tenantS\0\0\0\4acme\6numberI" + number.to_bytes(4, "big")
            header = struct.pack(">HHQH", 60, 0, len(body), 0xB080) + b"\x10application/json"
            header += len(entries).to_bytes(4, "big") + entries + b"\2\x10%016x" % number
            frames += [method, frame(2, header), frame(3, body)]
        channel.peer.send_raw(b"".join(frames))
        channel.declare_queue("original", passive=True)


def checksum(broker: BrokerProcess, queue: str, count: int) -> str:
    """Consume a queue, and return a digest of its content headers and bodies."""
    channel, digest, buffer = broker.channel(), hashlib.sha256(), b""
    channel.send(Basic.Consume(queue=queue, no_ack=True, nowait=True))
    while count:
        if not (data := channel.peer.transport.receive(30)):
            sys.exit(f"{count:,} messages of queue '{queue}' are missing")
        buffer, at = buffer + data, 0
        while at + FRAME.size <= len(buffer):
            kind, _, size = FRAME.unpack_from(buffer, at)
            if (end := at + FRAME.size + size + 1) > len(buffer):
                break
            if kind in (2, 3):
                digest.update(buffer[at:end])
                count -= kind == 3
            at = end
        buffer = buffer[at:]
    return digest.hexdigest()


def run_ctl(
    installed: Installed, broker: BrokerProcess, count: int, *words: str
) -> dict[str, float]:
    """Run a command, and return its speed, and the CPU time and peak memory of both processes."""
    cpu_s, started = cpu_seconds([broker.pid]), time.monotonic()
    command = subprocess.Popen(
        [installed.python, "-m", "amqbroker", "ctl", "-q", "--data-dir", broker.data_dir, *words],
        env=installed.environment,
        cwd="/",
    )
    peak_bytes = before_bytes = broker.resident_bytes()
    while not (ended := os.wait4(command.pid, os.WNOHANG))[0]:
        peak_bytes = max(peak_bytes, broker.resident_bytes())
        time.sleep(0.02)
    seconds, command.returncode, usage = time.monotonic() - started, ended[1], ended[2]
    if command.returncode:
        sys.exit(f"{words[0]} has failed")
    return {
        "seconds": seconds,
        "per_second": count / seconds,
        "command_cpu_us": (usage.ru_utime + usage.ru_stime) / count * 1e6,
        "broker_cpu_us": (cpu_seconds([broker.pid]) - cpu_s) / count * 1e6,
        "command_peak_mib": usage.ru_maxrss / 1024,
        "broker_before_mib": before_bytes / 2**20,
        "broker_peak_mib": peak_bytes / 2**20,
    }


def measure_copy(installed: Installed, folder: Path, options: argparse.Namespace) -> Figures:
    count, file = options.messages, str(folder / "messages.jsonl")
    with installed.broker(folder) as broker:
        fill(broker, count, options.size)
        run = partial(run_ctl, installed, broker, count)
        found = {
            "export": run("export_messages", "original", file),
            "import": run("import_messages", "copy", file),
        }
        lengths = [length for (length,) in rows(broker, "list_queues", columns=["messages"])]
        digests = {checksum(broker, queue, count) for queue in ("original", "copy")}
    if lengths != [count, count] or len(digests) != 1:
        sys.exit(f"the queues differ: lengths {lengths}, checksums {digests}")
    print(f"both queues have the SHA-256 checksum {digests.pop()}", file=sys.stderr)
    return found


def run_with_tail(
    broker: BrokerProcess, amqload: Path, workload: str, kind: str, seconds: float
) -> dict[str, float]:
    key, queue = {"vhost": "/", "tail_id": "stalled"}, {"vhost": "/", "name": QUEUES[workload]}
    # A tail needs its queue at the start, and then follows the name.
    ask(broker, "declare_queue", **queue)
    if kind != "none":
        target = {"name": queue["name"]} if kind == "queue" else {"exchange": "amq.default"}
        assert "result" in ask(broker, "tail", **key, **target)
    ask(broker, "delete_queue", **queue)
    times = ("--seconds", str(seconds), "--warmup", str(seconds / 4), "--pid", str(broker.pid))
    found = run_amqload(amqload, broker.address, *times, *WORKLOADS[workload][1])
    if kind != "none":
        (row,) = rows(broker, "read_tail", **key)
        assert row[TIMES_COLUMN], "the tail has no message"
        ask(broker, "close_tail", **key)
    ask(broker, "delete_queue", **queue)
    return {"cpu_us": found["broker_cpu_us_per_message"], "per_second": found["consume_rate"]}


def measure_tail(installed: Installed, folder: Path, options: argparse.Namespace) -> Figures:
    amqload, runs = build_amqload(folder), {}
    with installed.broker(folder) as broker:
        for _ in range(options.rounds):
            for workload in QUEUES:
                for name in options.tails.split(","):
                    found = run_with_tail(broker, amqload, workload, name, options.seconds)
                    runs.setdefault(f"{workload}, tail: {name}", []).append(found)
    return {
        title: {name: median(each[name] for each in found) for name in found[0]}
        for title, found in runs.items()
    }


PARTS = {"copy": measure_copy, "tail": measure_tail}


def main() -> None:
    """Run the benchmark and print the result as tables or as JSON."""
    parser = parser_of(__doc__)
    parser.add_argument("--parts", default=",".join(PARTS), help="default: %(default)s")
    parser.add_argument("--messages", type=int, default=1_000_000, help="to copy (%(default)s)")
    parser.add_argument("--size", type=int, default=200, help="of a body (%(default)s)")
    parser.add_argument("--seconds", type=float, default=2, help="per run, below 10 (%(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="of the tail's runs (%(default)s)")
    parser.add_argument("--tails", default="none,queue,exchange", help="default: %(default)s")
    options = parser.parse_args()
    installed, found = Installed(options.python), {}
    for part in options.parts.split(","):
        with tempfile.TemporaryDirectory(prefix="saved-messages-") as folder:
            found[part] = PARTS[part](installed, Path(folder), options)
    if options.json:
        print(json.dumps(found))
        return
    print(f"{installed} on {machine_line()}")
    for part, figures in found.items():
        lines = [[title, *(f"{x:,.2f}" for x in each.values())] for title, each in figures.items()]
        print(f"\n{table([part, *next(iter(figures.values()))], lines)}")


if __name__ == "__main__":
    main()
