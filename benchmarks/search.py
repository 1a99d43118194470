"""Measure a search by id through a queue on disk, and the delay that it causes for other clients.

    python benchmarks/search.py
    python benchmarks/search.py --messages 100000 --json

The queue has persistent 1 KiB messages with unique ids, and the search looks for the last one. The
delay is the longest round trip of another client's passive declaration during the search. The
files are usually still in the page cache.
"""

import json
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from uuid import UUID

from _broker import Installed, machine_line, parser_of
from pamqp.commands import Basic

from tests.support.admin.control import ask, rows

BODY_BYTES = 1024
PUBLISHES_PER_WRITE = 1000


def measure(installed: Installed, folder: Path, count: int) -> dict[str, float]:
    """Fill a queue, search it, and return the measurements."""
    random, message_id = Random(0), ""
    with installed.broker(folder) as broker:
        channel = broker.channel()
        channel.declare_queue("q", durable=True)
        for start in range(0, count, PUBLISHES_PER_WRITE):
            with channel.peer.one_write():
                for _ in range(min(PUBLISHES_PER_WRITE, count - start)):
                    message_id = str(UUID(bytes=random.randbytes(16)))
                    properties = Basic.Properties(delivery_mode=2, message_id=message_id)
                    body = random.randbytes(BODY_BYTES // 2).hex().encode()
                    channel.publish(body, key="q", properties=properties)
            channel.declare_queue("q", passive=True)
        ((on_disk,),) = rows(broker, "list_queues", columns=["messages_paged_out"])
        delay, started = 0.0, time.perf_counter()
        with ThreadPoolExecutor(1) as pool:
            search = pool.submit(
                ask, broker, "search_messages", vhost="/", where={"id": message_id}
            )
            while not search.done():
                asked = time.perf_counter()
                channel.declare_queue("q", passive=True)
                delay = max(delay, time.perf_counter() - asked)
                # Space the probes, so that they do not slow the search.
                time.sleep(0.002)
        seconds = time.perf_counter() - started
        assert len(search.result()["result"]["messages"]) == 1, search.result()
    return {"messages": count, "on_disk": on_disk, "seconds": seconds, "delay_ms": delay * 1e3}


def main() -> int:
    """Run the benchmark and print the result as text or as JSON."""
    parser = parser_of(__doc__)
    parser.add_argument("--messages", type=int, default=1_000_000, help="length (%(default)s)")
    options = parser.parse_args()
    installed = Installed(options.python)
    with tempfile.TemporaryDirectory(prefix="search-") as folder:
        found = measure(installed, Path(folder), options.messages)
    text = (
        f"{installed} on {machine_line()}\n{found['messages']:,} messages, {found['on_disk']:,} on "
        f"disk: searched in {found['seconds']:.2f} s, longest delay {found['delay_ms']:.1f} ms"
    )
    print(json.dumps(found) if options.json else text)
    return 0


if __name__ == "__main__":
    sys.exit(main())
