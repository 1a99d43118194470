"""Upgrade a stopped cluster at once: python -m interop.failures.stopped_upgrade PYTHON

PYTHON has a release that is too old for a rolling upgrade. One node is first upgraded alone, and
must refuse to start without disturbing the others.
"""

import argparse
import shutil
import sys
import tempfile
import warnings
from itertools import islice
from pathlib import Path
from typing import Final

import pika

from amqbroker import __version__
from interop.failures.machines import START_S, Machines, wait_for
from interop.failures.network import BROKERS, KEEPERS, Network, enter_own_namespaces

TYPES: Final = ("classic", "quorum", "stream")
# The classic queue has a single replica, on the first node.
FIRST, LAST = BROKERS[0], BROKERS[-1]


def publish(machines: Machines, label: str) -> list[bytes]:
    """Publish to one queue of each type, and return the confirmed bodies."""
    bodies = [f"{label} {number}".encode() for number in range(50)]
    with pika.BlockingConnection(pika.URLParameters(machines.url(FIRST))) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for name in TYPES:
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": name})
            for body in bodies:
                channel.basic_publish("", name, body, pika.BasicProperties(delivery_mode=2))
    return bodies


def read(machines: Machines, name: str, count: int) -> list[bytes]:
    with pika.BlockingConnection(pika.URLParameters(machines.url(LAST))) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=count)
        arguments = {"x-stream-offset": "first"} if name == "stream" else {}
        deliveries = channel.consume(name, arguments=arguments, inactivity_timeout=START_S)
        return list(islice(iter(lambda: next(deliveries)[2], None), count))


def upgrade(machines: Machines, old_python: str) -> None:
    for broker in machines.brokers.values():
        broker.use_python(old_python)
    machines.start()
    confirmed = publish(machines, "before")

    early = machines.brokers[LAST]
    early.stop()
    early.use_python(sys.executable)
    early.start()
    assert early.wait(START_S) != 0
    print(early.expect_log("install release"))
    confirmed += publish(machines, "between")

    for name in BROKERS[:-1]:
        machines.brokers[name].stop()
    for broker in machines.brokers.values():
        broker.use_python(sys.executable)
        broker.start()
    for name in BROKERS:
        machines.wait_ready(name)
    wait_for(lambda: list(machines.short(machines.queues())) == ["classic"], "replicas are in sync")
    confirmed += publish(machines, "after")
    for name in TYPES:
        assert read(machines, name, len(confirmed)) == confirmed, name
    print(f"{__version__} has all {len(confirmed)} messages of each queue, in order")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("python", metavar="PYTHON")
    old_python = parser.parse_args().python
    warnings.filterwarnings("ignore", "BlockingConnection is deprecated")
    enter_own_namespaces("interop.failures.stopped_upgrade")
    folder, keepers = Path(tempfile.mkdtemp(prefix="amqbroker-upgrade-")), KEEPERS[:1]
    print(f"After a failure, the logs stay in {folder}", flush=True)
    machines = Machines(folder, Network(keepers=keepers), keepers=keepers)
    try:
        upgrade(machines, old_python)
    finally:
        machines.end()
    shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
