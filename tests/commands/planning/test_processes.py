"""Plans and deployments on real processes: under traffic, and beside the previous release."""

import json
import sys
import threading
from contextlib import ExitStack
from itertools import count

import pika
import pytest

from amqbroker.releases import OLDEST_PEER_RELEASE, PBKDF2_RELEASE, release_name
from tests.promises.releases import MissingHistory, released_python
from tests.support.cluster.processes import SECRET, Processes, run
from tests.support.default_node import PBKDF2_HASH
from tests.support.polling import wait_until
from tests.support.ports import free_port
from tests.support.process import BrokerProcess

pytestmark = pytest.mark.long

PERSISTENT = pika.BasicProperties(delivery_mode=2)
FIRST = """
exchanges:
  - {name: shop.orders, type: topic}
  - {name: shop.unused, type: fanout}
queues:
  - {name: shop.billing}
  - {name: shop.audit}
  - {name: shop.legacy}
bindings:
  - {source: shop.orders, destination: shop.billing, destination_type: queue, routing_key: "#"}
  - {source: shop.orders, destination: shop.audit, destination_type: queue, routing_key: "#"}
  - {source: shop.orders, destination: shop.legacy, destination_type: queue, routing_key: "#"}
policies:
  - {name: shop.big, pattern: ^shop, priority: 5, definition: {max-length: 1000000}}
  - {name: shop.small, pattern: ^shop, definition: {max-length: 3}}
"""
# Changes a type and a binding key, renames a policy, and stops feeding `shop.legacy`.
SECOND = """
exchanges:
  - {name: shop.orders, type: topic}
queues:
  - {name: shop.billing, type: quorum, arguments: {x-delivery-limit: 20}}
  - {name: shop.audit, arguments: {x-max-length: 500000}}
  - {name: shop.legacy}
bindings:
  - {source: shop.orders, destination: shop.billing, destination_type: queue, routing_key: order.*}
  - {source: shop.orders, destination: shop.audit, destination_type: queue, routing_key: "#"}
policies:
  - {name: shop.bounded, pattern: ^shop, priority: 1, definition: {max-length: 900000}}
"""
THIRD = SECOND.replace("  - {name: shop.legacy}\n", "")


def connect(node):
    return pika.BlockingConnection(pika.URLParameters(node.uri))


class Traffic:
    """A publisher with confirms, and a consumer of `shop.billing`, on different nodes."""

    def __init__(self, publishing_node, consuming_node):
        self.confirmed, self.billed, self.errors = [], [], []
        self._is_publishing = self._is_consuming = True
        self._threads = [
            threading.Thread(target=self._run, args=each)
            for each in ((self._publish, publishing_node), (self._consume, consuming_node))
        ]
        for thread in self._threads:
            thread.start()

    def _run(self, work, node):
        try:
            with connect(node) as connection:
                work(connection.channel())
        except pika.exceptions.AMQPError as error:
            self.errors.append(error)

    def _publish(self, channel):
        channel.confirm_delivery()
        for number in count():
            if not self._is_publishing:
                return
            channel.basic_publish("shop.orders", "order.new", str(number), PERSISTENT, True)
            self.confirmed.append(number)

    def _consume(self, channel):
        for method, _, body in channel.consume("shop.billing", inactivity_timeout=0.05):
            if method is not None:
                self.billed.append(int(body))
                channel.basic_ack(method.delivery_tag)
            elif not self._is_consuming:
                return

    def flow(self):
        goal = len(self.confirmed) + 50
        wait_until(lambda: self.errors or len(self.confirmed) >= goal, "messages flow")

    def stop(self):
        self._is_publishing = False
        self._threads[0].join()
        try:
            wait_until(lambda: self.errors or len(self.billed) >= len(self.confirmed), "all billed")
        finally:
            self._is_consuming = False
            self._threads[1].join()


def drain(node, queue):
    with connect(node) as connection:
        channel = connection.channel()
        total = channel.queue_declare(queue, passive=True).method.message_count
        messages = channel.consume(queue, auto_ack=True)
        return [int(next(messages)[2]) for _ in range(total)]


def test_a_topology_is_deployed_drifts_changes_and_is_pruned_under_traffic(tmp_path, zookeeper):
    file = tmp_path / "topology.yaml"

    def apply(text, *options, code=0):
        file.write_text(text)
        words = ("apply_definitions", "-p", "/", "--prune", r"^shop\.", *options, str(file))
        output = run(c, *words, code=code)
        print(f"$ ctl {' '.join(words[:-1])}\n{output}")
        return output

    with Processes(tmp_path, zookeeper) as cluster:
        a, b, c = cluster.start_all(copies=2)
        assert "10 created" in apply(FIRST)
        traffic = Traffic(a, b)
        try:
            traffic.flow()
            assert "no changes" in apply(FIRST, "--dry-run")
            run(a, "change_queue", "shop.audit", '{"x-message-ttl": 3600000}')
            run(
                b,
                "set_policy",
                "shop.manual",
                "^shop.legacy",
                '{"max-length": 99999}',
                "--priority=9",
            )
            assert "1 changed, 1 deleted" in apply(FIRST, "--dry-run", code=2)
            apply(FIRST)
            traffic.flow()
            # Without its first policy, the file would cut two queues down to three messages.
            careless = "\n".join(x for x in FIRST.splitlines() if "shop.big" not in x)
            assert "nothing was changed" in apply(careless, code=69)
            apply(SECOND)
            traffic.flow()
            assert "is kept: it has messages" in apply(THIRD)
            legacy = drain(a, "shop.legacy")
            assert "- queue 'shop.legacy'" in apply(THIRD)
            traffic.flow()
            assert "no changes" in apply(THIRD, "--dry-run")
        finally:
            traffic.stop()
        audited = drain(b, "shop.audit")
    print(
        f"{len(traffic.confirmed)} confirmed, {len(traffic.billed)} billed, {len(audited)} audited"
    )
    print(f"{len(legacy)} in the retired queue")
    assert traffic.errors == []
    assert traffic.billed == audited == traffic.confirmed
    assert legacy == traffic.confirmed[: len(legacy)]
    assert len(legacy) >= 100


def start_previous_release(cluster, name, folder):
    try:
        python = str(released_python(f"{release_name(OLDEST_PEER_RELEASE)}.0", folder))
    except MissingHistory as error:
        pytest.skip(str(error))
    membership = {"name": cluster.name, "node": name, "secret": SECRET, "copies": 1}
    membership |= {"bind": f"127.0.0.1:{free_port()}", "zookeeper": {"hosts": cluster.hosts}}
    settings = {"listeners": ["127.0.0.1:0"], "cluster": membership, "data_dir": str(folder / name)}
    settings["management"] = {"listeners": [], "metrics_listeners": []}
    (file := folder / "previous.json").write_text(json.dumps(settings))
    command = [python, "-P", "-m", "amqbroker", "serve", "--config", str(file)]
    return BrokerProcess(command, folder / name, python=sys.executable)


def test_a_dry_run_never_takes_effect_beside_the_previous_release(tmp_path, zookeeper):
    def counts():
        return run(new, "list_queues", "-q", "-s", "name", "messages").split()

    with Processes(tmp_path, zookeeper) as cluster, ExitStack() as stack:
        old = stack.enter_context(start_previous_release(cluster, "old", tmp_path))
        new = cluster.start("new")
        assert "this node is the controller" in "\n".join(old.lines)
        for node, name in (old, "q.old"), (new, "q.new"):
            with connect(node) as connection:
                channel = connection.channel()
                channel.confirm_delivery()
                channel.queue_declare(name, durable=True)
                for _ in range(5):
                    channel.basic_publish("", name, b"m", PERSISTENT)
        before = counts()
        limit = ("set_policy", "p", "^q", '{"max-length": 1}')
        file = tmp_path / "topology.yaml"
        file.write_text("queues: [{name: q.old, arguments: {x-max-length: 1}}]")
        words = ("apply_definitions", "-p", "/", "--prune", "^q", str(file))
        for command in limit, ("delete_queue", "q.old"), ("purge_queue", "q.old"), words:
            for node in old, new:
                assert "dry run" in run(node, *command, "--dry-run", code=None)
        assert counts() == before


@pytest.mark.skipif(OLDEST_PEER_RELEASE >= PBKDF2_RELEASE, reason="every peer verifies PBKDF2")
def test_a_pbkdf2_hash_never_reaches_the_previous_release(tmp_path, zookeeper):
    user = {"name": "app", "password_hash": PBKDF2_HASH}
    (export := tmp_path / "users.json").write_text(json.dumps({"users": [user]}))
    with Processes(tmp_path, zookeeper) as cluster, ExitStack() as stack:
        old = stack.enter_context(start_previous_release(cluster, "old", tmp_path))
        new = cluster.start("new")
        run(new, "import_definitions", str(export), code=None)
        run(new, "add_user", "app", "--pre-hashed-password", PBKDF2_HASH, code=None)
        file = tmp_path / "new.json"
        file.write_text(json.dumps(json.loads(file.read_text()) | {"users": [user]}))
        assert "runs the older version" in run(new, "reload", code=None)
        assert "app" not in run(old, "list_users")
