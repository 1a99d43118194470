"""A cluster is encrypted one node at a time, while a client publishes to a quorum queue."""

import json
import secrets
import threading
from collections.abc import Iterator
from contextlib import suppress
from itertools import count, cycle
from pathlib import Path

import pika
import pytest
from pika.exceptions import AMQPError

from tests.durability.encrypted import convert, leaks
from tests.support.admin.control import ask, rows
from tests.support.cluster.processes import Processes
from tests.support.cluster.zookeeper import RealZooKeeper
from tests.support.polling import wait_until

QUEUE = "customer orders"
PLAINTEXT = (QUEUE.encode(), b"card number", b"$argon2")
WAIT_S = 60.0


class Publisher(threading.Thread):
    """Publishes with confirms, and moves to the next node whenever its connection fails."""

    def __init__(self, cluster: Processes) -> None:
        super().__init__(daemon=True)
        self.confirmed: list[bytes] = []
        self.must_stop = threading.Event()
        self._cluster = cluster

    def run(self) -> None:
        numbers, names = count(), cycle("abc")
        while not self.must_stop.wait(0.05):
            address = pika.ConnectionParameters("127.0.0.1", self._cluster.nodes[next(names)].port)
            with suppress(AMQPError, OSError), pika.BlockingConnection(address) as connection:
                channel = connection.channel()
                channel.confirm_delivery()
                while not self.must_stop.wait(0.002):
                    body = b"card number %d " % next(numbers) + bytes(5000)
                    channel.basic_publish("", QUEUE, body, pika.BasicProperties(delivery_mode=2))
                    self.confirmed.append(body)

    def wait_for_progress(self) -> None:
        target = len(self.confirmed) + 200
        wait_until(lambda: len(self.confirmed) >= target, "more confirms", WAIT_S)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Processes]:
    zookeeper = RealZooKeeper(tmp_path / "zookeeper")
    try:
        zookeeper.start_all()
        with Processes(tmp_path, zookeeper) as processes:
            processes.start_all("abc")
            yield processes
    finally:
        zookeeper.stop()


def is_in_sync(cluster: Processes, name: str) -> bool:
    found = rows(cluster.nodes[name], "list_queues", columns=["in_sync"])
    return [len(in_sync) for (in_sync,) in found] == [3]


def test_a_rolling_conversion_loses_nothing(cluster: Processes, tmp_path: Path) -> None:
    channel = cluster.nodes["a"].channel()
    channel.declare_queue(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})
    publisher = Publisher(cluster)
    publisher.start()
    for name in "abc":
        publisher.wait_for_progress()
        node = cluster.nodes[name]
        node_id = (node.data_dir / "node.id").read_text()
        assert "result" in ask(node, "drain")
        assert node.stop() == 0
        assert (
            len({leak.rpartition(" reveals ")[2] for leak in leaks(node.data_dir, PLAINTEXT)}) > 1
        )
        # Each node has its own key.
        settings = {"encryption": {"keys": secrets.token_hex(32)}}
        config_file = tmp_path / f"{name}.yaml"
        config_file.write_text(json.dumps(settings))
        convert(node.data_dir, "--config", str(config_file))
        assert cluster.start(name, sections=settings).find_log("in plain text: set cluster.tls")
        wait_until(lambda name=name: is_in_sync(cluster, name), f"{name} is in sync", WAIT_S)
        assert (node.data_dir / "node.id").read_text() == node_id
    publisher.wait_for_progress()
    publisher.must_stop.set()
    publisher.join()
    assert set(publisher.confirmed) <= set(cluster.nodes["a"].channel().get_bodies(QUEUE))
    for node in cluster.nodes.values():
        assert not node.find_log(" ERROR ")
        node.end()
        assert leaks(node.data_dir, PLAINTEXT) == []
