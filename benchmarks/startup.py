"""Measure startup time, until the "ready" log line and until the first client gets a reply.

    python benchmarks/startup.py
    python benchmarks/startup.py --messages 1000000 --runs 3

Repeatedly starts the installed broker, on an empty data directory and on one with durable messages,
and measures from exec. A client tries to connect every millisecond, and stops the clock at the
first byte of connection.start. "killed" means that the previous broker received SIGKILL, so that
startup includes crash recovery.
"""

import json
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from _broker import (
    Installed,
    build_amqload,
    machine_line,
    median,
    parser_of,
    run_amqload,
    table,
)

from tests.support.client import Client
from tests.support.polling import WAIT_S, wait_until
from tests.support.ports import free_port
from tests.support.process import READY
from tests.support.sockets import answers

RETRY_S = 0.001
QUEUE_PREFIX = "startup"
# The name that amqload gives its first durable queue.
QUEUE = f"{QUEUE_PREFIX}-d-0"


def start_once(installed: Installed, folder: Path, expected: int, end: int) -> tuple[float, float]:
    """Start the broker, check its queue length, and stop it with the signal `end`.

    Return the seconds until the "ready" log line and until the first reply to a client.
    """
    port = free_port()
    broker = installed.broker(folder, port)
    broker.start()
    try:
        wait_until(lambda: broker.check() or answers(port), "the broker answers", WAIT_S, RETRY_S)
        answered = time.monotonic() - broker.started_at
        broker.expect_log(READY)
        if expected:
            client = Client(broker.port)
            depth = client.queue_depth(QUEUE)
            client.close()
            if depth != expected:
                sys.exit(f"the queue holds {depth} messages after a start, not {expected}")
        broker.stop(end)
    finally:
        broker.kill()
    return broker.start_s, answered


def fill(installed: Installed, folder: Path, messages: int, size: int) -> None:
    """Store persistent messages in the data directory under `folder`."""
    options = ["--mode", "publish", "--durable", "--persistent", "--prefix", QUEUE_PREFIX]
    options += ["--confirms", "1000", "--size", str(size), "--count", str(messages)]
    amqload = build_amqload(folder)
    with installed.broker(folder) as broker:
        run_amqload(amqload, broker.address, *options)


def measure(
    installed: Installed, folder: Path, runs: int, expected: int, end: int
) -> dict[str, float]:
    """Return the median times of several starts.

    If `runs` is more than 1, an additional first start warms the page cache.
    """
    taken = []
    for _ in range(runs + 1 if runs > 1 else 1):
        if not expected:
            shutil.rmtree(folder / "data", ignore_errors=True)
        taken.append(start_once(installed, folder, expected, end))
    return {
        "ready_s": median(ready for ready, _ in taken[-runs:]),
        "answered_s": median(answered for _, answered in taken[-runs:]),
    }


def main() -> int:
    """Run the benchmark and print the results."""
    parser = parser_of(__doc__)
    parser.add_argument("--runs", type=int, default=10, help="starts of each kind (%(default)s)")
    parser.add_argument(
        "--messages", type=int, default=100_000, help="number of stored messages (%(default)s)"
    )
    parser.add_argument("--size", type=int, default=100, help="message size in bytes (%(default)s)")
    options = parser.parse_args()
    installed = Installed(options.python)
    found: dict[str, dict[str, float]] = {}
    with tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name:
        folder = Path(name)
        found["empty folder"] = measure(installed, folder, options.runs, 0, signal.SIGTERM)
        fill(installed, folder, options.messages, options.size)
        for how, end in (("", signal.SIGTERM), (", killed", signal.SIGKILL)):
            kind = f"{options.messages:,} messages of {options.size} bytes{how}"
            found[kind] = measure(installed, folder, options.runs, options.messages, end)
    if options.json:
        print(json.dumps({"broker": str(installed), "starts": found}))
        return 0
    print(f"{installed} on {machine_line()}, medians of {options.runs} starts\n")
    rows = [
        [kind, f"{each['ready_s']:.3f}", f"{each['answered_s']:.3f}"]
        for kind, each in found.items()
    ]
    print(table(["", "ready line, s", "first client answered, s"], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
