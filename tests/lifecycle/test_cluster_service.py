"""Clusters of real processes with a real ZooKeeper: client-visible behaviour and failures."""

import json
import os
import random
import re
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from click.testing import CliRunner
from pamqp.commands import Exchange, Queue

from amqbroker.cli.ctl.group import ctl
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packets import PacketWriter
from amqbroker.cluster.transport.packing import Packer
from amqbroker.console.client import ControlClient
from amqbroker.exchanges.registry import EVENT_EXCHANGE
from amqbroker.server.cluster.handshake import PeerHandshake
from tests.support.admin.api import Api
from tests.support.admin.control import rows
from tests.support.admin.rabbitmqctl import invoke
from tests.support.cluster.processes import SECRET, Processes, delete_register, run
from tests.support.cluster.zookeeper import RealZooKeeper, is_installed
from tests.support.messages import PERSISTENT
from tests.support.polling import WAIT_S, wait_until
from tests.support.ports import free_port
from tests.support.process import broker_process

RANDOM = random.Random(1).randbytes(100_000)

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not is_installed(), reason="Debian's zookeeper is not installed"),
]


def test_a_cluster_keeps_serving_after_its_controller_is_killed(cluster):
    cluster.start_all("abc")
    channels = {name: node.channel() for name, node in cluster.nodes.items()}
    killed = cluster.controller()
    first, second = (name for name in "abc" if name != killed)
    channels[first].declare_queue("q", durable=True)
    channels[second].confirm()
    channels[second].publish(b"m", key="q")
    channels[second].expect_confirms(1)
    cluster.nodes[killed].stop(signal.SIGKILL)
    channels[second].declare_queue("r", durable=True)
    assert channels[first].queue_exists("r")
    again = cluster.start(killed).channel()
    assert again.queue_exists("r")
    assert again.get_bodies("q") == [b"m"]


@pytest.mark.nightly
def test_a_stopping_node_leaves_before_it_waits_for_auto_ack_deliveries(cluster):
    cluster.start_all("ab")
    node = cluster.start("c", sections={"memory": {"high_watermark": "128MiB"}})
    other, worker, body = cluster.nodes["a"].channel(), node.channel(), RANDOM * 240
    other.declare_queue("q", durable=True)
    other.fill("q", body)
    worker.consume("q", no_ack=True)
    files = Path(f"/proc/{node.pid}/fd")
    wait_until(
        lambda: any(re.search("/c/[^/]* .deleted", os.path.realpath(x)) for x in files.iterdir()),
        "the delivery is spooled",
    )
    start = len(cluster.nodes["a"].lines)
    node.send_signal(signal.SIGTERM)
    node.expect_log("Waiting for 1 clients")
    cluster.nodes["a"].await_log("nodes of the cluster: a, b;", start)
    assert worker.expect_delivery().body == body
    assert node.wait() == 0
    assert not node.find_log("may be lost|ERROR")


@pytest.mark.nightly
def test_a_node_without_zookeeper_logs_one_error_and_waits(cluster):
    node = cluster.start("a", wait=False, zookeeper={"hosts": [f"127.0.0.1:{free_port()}"]})
    line = node.expect_log(
        "ZooKeeper is not responding at 127.0.0.1:.*refused.: check cluster.zookeeper"
    )
    assert node.stop() == 0
    assert [each for each in node.lines if each] == [
        line,
        node.find_log("shutting down on SIGTERM"),
        node.find_log("amqbroker stopped"),
    ]


@pytest.mark.nightly
def test_a_node_waits_until_zookeeper_has_a_quorum(tmp_path):
    server = RealZooKeeper(tmp_path / "zookeeper", servers=3)
    server.start(0)
    try:
        with Processes(tmp_path, server) as cluster:
            node = cluster.start("a", wait=False)
            node.expect_log("ZooKeeper is not responding .* a majority of the servers are running")
            server.start(1)
            node.await_ready()
            assert node.find_log("ZooKeeper is available again")
    finally:
        server.stop()


@pytest.mark.nightly
def test_renew_cluster_recovers_from_a_deleted_zookeeper_register(cluster, zookeeper):
    first, second = cluster.start_all("ab")
    first.channel().declare_queue("q", durable=True)
    delete_register(cluster, zookeeper)
    for node in (first, second):
        node.expect_log("does not exist in ZooKeeper.*amqbroker ctl renew_cluster")
    assert "amqbroker ctl renew_cluster" in run(second, "cluster_status")
    assert second.channel().queue_exists("q")
    done = CliRunner().invoke(ctl, ["--data-dir", str(second.data_dir), "renew_cluster"])
    assert done.exit_code == 0, done.output
    for node in (first, second):
        node.expect_log("nodes of the cluster: a, b; the controller is b")
    first.channel().declare_queue("r", durable=True)
    assert second.channel().queue_exists("r")


@pytest.mark.nightly
def test_a_durable_queue_declared_on_a_drained_node_is_led_elsewhere(cluster):
    _, second = cluster.start_all("ab")
    with ControlClient(second.data_dir, WAIT_S) as control:
        control.ask("drain", {})
        control.ask("resume_listeners", {})

        def members(column):
            rows = control.ask("cluster_status", {})["result"]["members"]
            return {row["name"]: row[column] for row in rows}

        expected = {"a": False, "b": True}
        wait_until(lambda: members("draining") == expected, "the node says that it is drained")
        second.channel().declare_queue("q", durable=True)
        wait_until(lambda: members("leads") == {"a": 1, "b": 0}, "the other node leads the queue")


def test_a_queue_declared_over_http_is_led_by_the_receiving_or_named_node(cluster):
    nodes = [cluster.start(name, management=["127.0.0.1:0"]) for name in "ab"]
    nodes[0].expect_log("nodes of the cluster: a, b; the controller is a")
    asked = nodes[1]
    asked.management_url = asked.expect_log("HTTP API on ").rpartition(" ")[2].strip("/")
    api = Api(asked)
    for number, (body, leader) in enumerate(
        [
            ({}, "b"),
            ({"node": "a"}, "a"),
            ({"durable": True, "arguments": QUORUM}, "b"),
            ({"durable": True, "arguments": {"x-queue-master-locator": "min-masters"}}, "a"),
            ({"node": "rabbit@a", "durable": True}, "a"),
        ]
    ):
        api.put(f"queues/%2F/q{number}", body)
        assert api.get(f"queues/%2F/q{number}")["node"] == leader, body
    status, answer = api.ask("PUT", "queues/%2F/r", {"node": "c"})
    assert (status, answer["reason"]) == (400, "node 'c' is not running in this cluster")


def test_the_http_api_of_one_node_reports_on_the_queues_of_all_nodes(cluster):
    first, second = (cluster.start(name, management=["127.0.0.1:0"]) for name in "ab")
    first.expect_log("nodes of the cluster: a, b; the controller is a")
    first.management_url = first.expect_log("HTTP API on ").rpartition(" ")[2].strip("/")
    api, channel = Api(first), second.channel()
    api.put("queues/%2F/q0", {"durable": True})
    for name in ("q2", "q1"):
        channel.declare_queue(name, durable=True)
        channel.publish(b"m", key=name)
    consumer = second.channel()
    consumer.consume("q1", "worker")
    consumer.expect_delivery()
    page = api.get("queues?page=1&lengths_age=60&sort=name")
    assert [(item["name"], item["node"]) for item in page["items"]] == [
        ("q0", "a"),
        ("q1", "b"),
        ("q2", "b"),
    ]
    assert all(item["messages_ready_details"]["samples"] for item in page["items"])
    (message,) = api.get("queues/%2F/q1/unacknowledged")
    assert (message["consumer_tag"], message["routing_key"]) == ("worker", "q1")
    findings = sorted((each["kind"], each["name"]) for each in api.get("attention")["findings"])
    assert findings == [("unconsumed", "q2"), *[("unreplicated", f"q{n}") for n in range(3)]]


def test_a_queue_whose_node_is_down_is_listed_as_down_without_counts(cluster):
    first, second = (cluster.start(name, management=["127.0.0.1:0"]) for name in "ab")
    first.expect_log("nodes of the cluster: a, b; the controller is a")
    first.management_url = first.expect_log("HTTP API on ").rpartition(" ")[2].strip("/")
    api, channel = Api(first), second.channel()
    channel.declare_queue("orders", durable=True)
    channel.publish(b"order 17", key="orders")
    second.stop(signal.SIGKILL)
    path = "queues/%2F/orders"
    wait_until(lambda: api.ask("GET", path)[1].get("state") == "down", "the queue is down")
    for found in (api.get(path), *api.get("queues")):
        assert found["node"] == "b"
        assert not {"messages", "messages_ready", "consumers", "memory"} & set(found)
    where = "1 queue is down: the messages are on node b, which is not running\n"
    listed = CliRunner().invoke(ctl, ["list_queues", "--data-dir", str(first.data_dir), "--json"])
    assert json.loads(listed.stdout) == [{"name": "orders", "messages": None}]
    assert listed.stderr == where
    tool = invoke(str(first.data_dir), "-q", "list_queues", "name", "messages", "state")
    assert tool.stdout.splitlines()[-1] == "orders\t\tdown"
    assert rows(first, "list_queues") == [["orders", None]]
    wait_until(lambda: api.get("attention")["findings"], "the node has left")
    assert api.get("attention")["unchecked"] == ["node b, which did not respond"]
    listed = CliRunner().invoke(ctl, ["list_findings", "--data-dir", str(first.data_dir)])
    table = listed.stdout.partition("\n\n")[0]
    assert table.splitlines()[-1].split()[:4] == ["critical", "queues_down", "b", "1"]
    assert listed.exit_code == 69
    message = {"properties": {}, "payload": "x", "payload_encoding": "string"}
    status, refusal = api.ask(
        "POST", "exchanges/%2F/amq.default/publish", {**message, "routing_key": "orders"}
    )
    reason = "queue 'orders' in vhost '/' is down: it is on node b, which is not running"
    assert (status, refusal["reason"]) == (400, reason)


# Administration of replicated queues.

QUORUM = {"x-queue-type": "quorum"}


def leads(node, column="leads"):
    """Return one `cluster_status` column by node name; by default, the number of queues led."""
    with ControlClient(node.data_dir, WAIT_S) as control:
        rows = control.ask("cluster_status", {})["result"]["members"]
    return {row["name"]: row[column] for row in rows}


def declared(node, count, **arguments):
    """Declare `count` quorum queues with one message each, and return the channel."""
    ch = node.channel()
    ch.confirm()
    for number in range(count):
        ch.declare_queue(f"q{number}", durable=True, arguments=QUORUM | arguments)
    for number in range(count):
        ch.publish(b"first", key=f"q{number}")
    ch.expect_confirms(count)
    return ch


@pytest.mark.nightly
def test_a_stopping_leader_hands_over_its_retry_delays_and_long_polls(cluster):
    first, second, _ = [cluster.start(name, management=["127.0.0.1:0"]) for name in "abc"]
    second.management_url = second.expect_log("HTTP API on ").rpartition(" ")[2].strip("/")
    wait_until(lambda: len(leads(second)) == 3, "all nodes have joined")
    ch = declared(first, 1, **{"x-delayed-retry-type": "all", "x-delayed-retry-min": 600_000})
    ch.reject(ch.must_get("q0").tag)
    api = Api(second)
    request = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto", "wait_s": 9}
    with ThreadPoolExecutor(1) as pool:
        poll = pool.submit(api.ask, "POST", "queues/%2F/q0/get", request)
        wait_until(lambda: ch.declare_queue("q0", passive=True).consumer_count, "the poll waits")
        assert first.stop() == 0
        second.channel().publish(b"second", key="q0")
        assert [each["payload"] for each in poll.result()[1]] == ["second"]
    assert second.channel().get_bodies("q0") == []


@pytest.mark.nightly
def test_a_stopping_leader_waits_until_a_frozen_controller_is_replaced(cluster):
    cluster.start_all("abc")
    controller = cluster.nodes[cluster.controller()]
    leader, other = (node for node in cluster.nodes.values() if node is not controller)
    ch = declared(leader, 1, **{"x-delayed-retry-type": "all", "x-delayed-retry-min": 600_000})
    ch.reject(ch.must_get("q0").tag)
    assert ch.get_bodies("q0") == []
    controller.send_signal(signal.SIGSTOP)
    try:
        assert leader.stop() == 0
    finally:
        controller.send_signal(signal.SIGCONT)
    assert other.channel().get_bodies("q0") == []


@pytest.mark.nightly
@pytest.mark.parametrize("remedy", ["delete_queue", "declare_node_dead", "kill"])
def test_an_operator_can_end_the_wait_for_a_frozen_node(cluster, remedy):
    cluster.start_all("abc", absence_timeout_s=3600)
    controller = cluster.controller()
    name, other = (each for each in cluster.nodes if each != controller)
    frozen, other = cluster.nodes[name], cluster.nodes[other]
    frozen.channel().declare_queue("q", auto_delete=True)
    ch = other.channel()
    ch.confirm()
    assert f"node '{name}' is running" in run(other, "declare_node_dead", name, code=None)
    frozen.send_signal(signal.SIGSTOP)
    try:
        # The confirm follows the node's removal.
        ch.publish(b"event", key="q")
        ch.expect_confirms(1)
        assert f"declare_node_dead {name}`" in run(other, "cluster_status")
        if remedy == "kill":
            frozen.send_signal(signal.SIGKILL)
        else:
            run(other, remedy, "q" if remedy == "delete_queue" else name)
    finally:
        frozen.send_signal(signal.SIGCONT)
    assert ch.declare_queue("q", durable=True).message_count == 0


@pytest.mark.nightly
def test_a_rebalance_of_replicas_can_be_previewed_cancelled_and_watched(cluster):
    first = cluster.start("a", rebalance_bytes_per_second="64KiB", zone="east")
    for name in "bc":
        cluster.start(name, rebalance_bytes_per_second="64KiB")
    first.expect_log("nodes of the cluster: a, b, c;")
    ch = declared(first, 2)
    for number in range(16):
        ch.publish(bytes(500_000), key=f"q{number % 2}")
    ch.expect_confirms(18, first=3)
    added = cluster.start("d", zone="west")
    first.expect_log("nodes of the cluster: a, b, c, d;")
    assert leads(first, "zone") == {"a": "east", "b": "", "c": "", "d": "west"}
    assert json.loads(run(added, "rebalance", "--dry-run", "--json"))[0]["add"] == ["d"]
    run(added, "rebalance", "--leaders-only")
    assert run(added, "rebalance", "--cancel") == "no rebalance is moving replicas\n"
    assert "replicas are to be moved: 1" in run(added, "rebalance", "--no-wait")
    assert "the rebalance continues" in run(added, "rebalance", "--timeout", "2", code=75)
    assert run(added, "rebalance", "--cancel") == "rebalance cancelled after 0 of 1 queues\n"
    wait_until(lambda: leads(first, "replicas")["d"] == 0, "the copy is dropped")
    for name in ("q0", "q1"):
        run(first, "purge_queue", name)
    assert run(added, "rebalance").endswith("moved 1 of 1\n")
    assert sorted(leads(first, "replicas").values()) == [1, 1, 2, 2]


@pytest.mark.nightly
def test_a_new_node_and_a_drain_wait_until_a_stopped_node_is_replaced(cluster):
    first, second, third = cluster.start_all("abc")
    declared(first, 1)
    assert first.stop() == 0
    added = cluster.start("d")
    assert "1 of the cluster's queues lack a replica" in run(added, "check_ready", code=69)
    with ThreadPoolExecutor(1) as pool, ControlClient(second.data_dir, WAIT_S) as control:
        drain = pool.submit(control.ask, "drain", {})
        second.expect_log("the drain is waiting")
        run(third, "forget_cluster_node", "a")
        assert "result" in drain.result()
    run(added, "check_ready")


@pytest.mark.nightly
def test_a_drain_waits_for_the_next_controller(cluster):
    cluster.start_all("abc")
    killed = cluster.controller()
    drained, other = (node for name, node in cluster.nodes.items() if name != killed)
    drained.channel().declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    cluster.nodes[killed].stop(signal.SIGKILL)
    run(drained, "drain")
    assert other.channel().queue_exists("q")


@pytest.mark.nightly
def test_the_last_node_drains_after_zookeeper_and_the_controller_have_stopped(tmp_path):
    server = RealZooKeeper(tmp_path / "zookeeper")
    server.start_all()
    try:
        with Processes(tmp_path, server) as cluster:
            nodes = cluster.start_all("abc")
            last = next(node for node in nodes if node is not cluster.nodes[cluster.controller()])
            last.channel().declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
            server.kill()
            for node in nodes:
                if node is not last:
                    node.stop(signal.SIGKILL)
            assert "the node is drained" in run(last, "drain")
    finally:
        server.stop()


@pytest.mark.nightly
def test_the_last_replica_fails_a_drain_unless_the_whole_cluster_is_stopping(cluster):
    first, second, third = cluster.start_all("abc")
    run(first, "set_policy", "pinned", "pinned", '{"ha-mode": "nodes", "ha-params": ["a", "b"]}')
    first.channel().declare_queue("pinned", durable=True)
    wait_until(lambda: leads(first, "replicas")["b"] == 1, "b has a replica")
    assert second.stop() == 0
    assert "last in-sync replica of 1 replicated queues" in run(first, "drain", code=69)
    assert "policy 'pinned' in vhost '/' names this node" in run(third, "forget_cluster_node", "b")
    assert "1 replicated queues: pinned." in run(first, "drain", code=69)
    third.channel().declare_queue("single", durable=True)
    assert "exist only on this node: single." in run(third, "drain")
    assert "last in-sync replica of 1 replicated queues" in run(first, "drain")
    assert third.stop() == 0
    run(first, "drain")


@pytest.mark.nightly
def test_a_queue_without_a_running_replica_is_lacking(cluster):
    first, *_ = cluster.start_all("ab")
    declared(first, 1, **{"x-quorum-initial-group-size": 2})
    added = cluster.start("c")
    for name, left in (("b", "a, c"), ("a", "c")):
        cluster.nodes[name].kill()
        added.expect_log(f"nodes of the cluster: {left};")
    assert leads(added, "lacking") == {"a": 1, "b": 0, "c": 0}
    run(added, "check_ready", code=69)


@pytest.mark.nightly
def test_rebalance_spreads_leaders_and_drain_moves_them_away(cluster):
    first, second, third = cluster.start_all("abc")
    ch = declared(first, 6)
    wait_until(lambda: leads(second) == {"a": 6, "b": 0, "c": 0}, "one node leads all")
    assert run(second, "rebalance") == "queue leaders to be moved: 4\n"
    for number in range(6):
        ch.publish(b"second", key=f"q{number}")
    ch.expect_confirms(12, first=7)
    wait_until(lambda: leads(second) == {"a": 2, "b": 2, "c": 2}, "each leads as many")
    assert invoke(str(third.data_dir), "-q", "rebalance", "all").stdout == (
        "Node name\tNumber of replicated queues\na\t2\nb\t2\nc\t2\n"
    )
    run(first, "drain")
    wait_until(lambda: leads(second) == {"a": 0, "b": 3, "c": 3}, "the others lead all")
    status = rabbitmq_status(second)
    assert status["running_nodes"] == ["a", "b", "c"]
    assert status["maintenance_status"]["a"] == "under maintenance"
    folder = str(second.data_dir)
    assert invoke(folder, "-q", "await_online_nodes", "3").exit_code == 0
    assert invoke(folder, "-q", "-t", "0.1", "await_online_nodes", "4").exit_code == 75
    assert first.stop() == 0
    wait_until(lambda: rabbitmq_status(second)["running_nodes"] == ["b", "c"], "one is away")
    assert rabbitmq_status(second)["disk_nodes"] == ["a", "b", "c"]
    expected = {"a": 0, "b": 3, "c": 3}
    wait_until(lambda: leads(second, "lacking") | {"a": 0} == expected, "copies are missed")
    other = third.channel()
    assert [other.get_bodies(f"q{number}") for number in range(6)] == [[b"first", b"second"]] * 6


def test_a_node_leaves_on_stop_app_and_rejoins_on_start_app(cluster):
    first, second = cluster.start_all("ab")
    ch = second.channel()
    ch.confirm()
    ch.declare_queue("q", durable=True, arguments={"x-quorum-initial-group-size": 2} | QUORUM)
    run(second, "stop_app", "-n", "a", code=69)
    run(first, "stop_app")
    wait_until(lambda: leads(second, "running") == {"a": False, "b": True}, "the node has left")
    run(first, "check_running", code=69)
    run(first, "start_app")
    wait_until(lambda: leads(second, "running") == {"a": True, "b": True}, "it is back")
    ch.publish(b"m", key="q", properties=PERSISTENT)
    ch.expect_confirms(1)


def test_set_disk_free_limit_applies_to_the_named_node(cluster):
    first, second = cluster.start_all("ab")
    run(first, "set_disk_free_limit", "1000000GB", "--node", "b")
    wait_until(lambda: leads(first, "disk_alarm") == {"a": False, "b": True}, "b has an alarm")
    run(first, "set_disk_free_limit", "1MB", "--node", "b")
    wait_until(lambda: leads(second, "disk_alarm") == {"a": False, "b": False}, "it has none")


@pytest.mark.nightly
def test_let_lead_promotes_an_out_of_sync_mirror_only_with_force(cluster):
    cluster.start_all("abc")
    own = cluster.controller()
    leader, mirror = (name for name in "abc" if name != own)
    nodes = cluster.nodes
    definition = json.dumps({"ha-mode": "nodes", "ha-params": [leader, mirror]})
    run(nodes[own], "set_policy", "ha", "", definition)
    ch = nodes[leader].channel()
    ch.declare_queue("q", durable=True)
    ch.confirm()
    ch.publish(b"both have it", key="q", properties=PERSISTENT)
    ch.expect_confirms(1)
    nodes[mirror].stop(signal.SIGKILL)
    ch.publish(b"one has it", key="q", properties=PERSISTENT)
    ch.expect_confirms(2, first=2)
    nodes[leader].stop(signal.SIGKILL)
    cluster.start(mirror)
    status = run(nodes[own], "cluster_status")
    assert "is ready, but cannot serve 1 queue" in status
    assert f"cannot be used: q. Start or reconnect node '{leader}'" in status
    said = run(nodes[own], "let_lead", mirror, code=69)
    assert f"1 queue is waiting for nodes that are down, and node '{mirror}' may lack" in said
    assert "messages: q. Those messages are lost, unless another running node has them" in said
    assert run(nodes[own], "let_lead", mirror, "--force") == (
        f"node '{mirror}' now leads 1 more queue\n"
    )
    wait_until(lambda: leads(nodes[own])[mirror] == 1, "it leads the queue")
    assert nodes[own].channel().get_bodies("q") == [b"both have it"]
    # The old leader returns as a mirror.
    cluster.start(leader)
    ch = nodes[leader].channel()
    ch.confirm()
    ch.publish(b"new", key="q", properties=PERSISTENT)
    ch.expect_confirms(1)
    assert nodes[mirror].channel().get_bodies("q") == [b"new"]


def test_forgetting_a_replaced_node_deletes_only_its_unreplicated_queues(cluster):
    cluster.start_all("abc")
    own = cluster.controller()
    lost = next(name for name in "abc" if name != own)
    nodes = cluster.nodes
    ch = nodes[lost].channel()
    ch.declare_queue("alone", durable=True)
    ch.declare_queue("mirrored", durable=True, arguments={"x-queue-type": "quorum"})
    ch.confirm()
    ch.publish(b"m", key="mirrored", properties=PERSISTENT)
    ch.expect_confirms(1)
    nodes[lost].stop(signal.SIGKILL)
    cluster.start(lost, folder="new disk")
    wait_until(lambda: list(running(nodes[own])).count((lost, False)) == 1, "the old one is away")
    assert (lost, True) in running(nodes[own])
    nodes[own].expect_log(f"WARNING .* node {lost} has returned with .* 1 queue waits for its")
    rows = json.loads(run(nodes[own], "cluster_status", "--json"))
    marked = [(row["name"], row["running"]) for row in rows if row["alarms"] == "replaced"]
    assert marked == [(lost, False)]
    assert sum("has returned with" in line for node in nodes.values() for line in node.lines) == 1
    said = run(nodes[own], "forget_cluster_node", lost, code=69)
    assert f"1 queues exist only on node '{lost}' and would be deleted" in said
    assert "messages: alone. If that is what you want, use --force" in said
    assert run(nodes[own], "forget_cluster_node", lost, "--force") == (
        f"node '{lost}' removed; 1 queue deleted\n"
    )
    wait_until(lambda: (lost, False) not in running(nodes[own]), "it is forgotten")
    wait_until(
        lambda: in_sync_nodes(nodes[own], "mirrored") == ["a", "b", "c"], "the new disk has it"
    )
    ch = nodes[lost].channel()
    assert not ch.queue_exists("alone")
    assert ch.get_bodies("mirrored") == [b"m"]


@pytest.mark.nightly
@pytest.mark.parametrize(("kind", "count"), [("quorum", 0), ("classic", 1)])
def test_a_former_disk_is_missed_only_while_a_queue_waits_for_it(cluster, kind, count):
    cluster.start_all("abc")
    own = cluster.nodes[cluster.controller()]
    lost = next(name for name in "abc" if cluster.nodes[name] is not own)
    cluster.nodes[lost].channel().declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    cluster.nodes[lost].stop()
    cluster.start(lost, folder="new disk")
    own.expect_log(f"node {lost} has returned with")

    def counts():
        with ControlClient(own.data_dir, WAIT_S) as control:
            missing = control.ask("list_nodes", {}, list).get("missing_nodes", ())
        listed = json.dumps(rows(own, "list_nodes"))
        return {len(missing), *map(int, re.findall(r'"nodes_unreachable": (\d+)', listed))}

    wait_until(lambda: counts() == {count}, "the metric and the listings agree")
    assert (lost, False) in running(own)


@pytest.mark.nightly
def test_forgetting_a_stopped_node_includes_its_former_disk(cluster):
    cluster.start_all("abc")
    own = cluster.nodes[cluster.controller()]
    lost = next(name for name in "abc" if cluster.nodes[name] is not own)
    cluster.nodes[lost].stop()
    assert cluster.start(lost, folder="new disk").stop() == 0
    wait_until(lambda: list(running(own)).count((lost, False)) == 2, "both disks are away")
    run(own, "forget_cluster_node", lost)
    wait_until(lambda: (lost, False) not in running(own), "both are forgotten")


@pytest.mark.nightly
def test_a_silent_node_with_only_temporary_queues_is_forgotten_without_force(cluster):
    a, _, c = (cluster.start(name) for name in "abc")
    channel = c.channel()
    channel.declare_queue("events")
    channel.declare_queue("replies", durable=True, exclusive=True)
    os.kill(c.pid, signal.SIGSTOP)
    wait_until(lambda: ("c", False) in running(a), "c is away", 30)
    assert "removed" in run(a, "forget_cluster_node", "c")
    wait_until(lambda: not a.channel().queue_exists("events"), "its queues have ended")


@pytest.mark.nightly
def test_one_command_forgets_all_former_disks_of_a_node(cluster):
    cluster.start_all("abc")
    own = cluster.nodes[cluster.controller()]
    lost = next(name for name in "abc" if cluster.nodes[name] is not own)
    for count in (1, 2):
        cluster.nodes[lost].channel().declare_queue(f"on-disk-{count}", durable=True)
        cluster.nodes[lost].stop(signal.SIGKILL)
        cluster.start(lost, folder=f"disk {count + 1}")

    def former_count():
        rows = json.loads(run(own, "cluster_status", "--json"))
        return sum(row["alarms"] == "replaced" for row in rows)

    wait_until(lambda: former_count() == 2, "both old disks are away")
    assert "2 queues exist only on" in run(own, "forget_cluster_node", lost, code=69)
    assert "2 queues deleted" in run(own, "forget_cluster_node", lost, "--force")
    wait_until(lambda: former_count() == 0, "both are forgotten")
    assert (lost, True) in running(own)


def rabbitmq_status(node):
    """Return the cluster status as rabbitmqctl reports it."""
    return json.loads(invoke(str(node.data_dir), "cluster_status", "--formatter", "json").stdout)


def running(node):
    """Return a (name, is running) pair for each member."""
    members = json.loads(run(node, "cluster_status", "--json"))
    return [(each["name"], each["running"]) for each in members]


def in_sync_nodes(node, name):
    """Return a queue's in-sync nodes, or an empty list if it has no running leader."""
    words = ["--data-dir", str(node.data_dir), "name", "in_sync", "state", "--json"]
    queues = json.loads(CliRunner().invoke(ctl, ["list_queues", *words]).stdout)
    return next(
        (each["in_sync"] for each in queues if (each["name"], each["state"]) == (name, "running")),
        [],
    )


@pytest.mark.nightly
def test_take_over_lets_a_stale_node_continue_alone_only_with_force(cluster):
    first, second = cluster.start_all("ab")
    ch = declared(first, 1)
    second.stop(signal.SIGKILL)
    ch.publish(b"second", key="q0")
    ch.expect_confirms(2, first=2)
    ch.declare_queue("late", durable=True)
    first.stop(signal.SIGKILL)
    second = cluster.start("b", wait=False)
    second.expect_log("nodes of the cluster: a; the controller is a")
    # The node answers control commands, but serves no clients.
    run(second, "ping")
    run(second, "await_startup", "--timeout", "0.1", code=75)
    folder = str(second.data_dir)
    assert invoke(folder, "ping").exit_code == 0
    assert invoke(folder, "check_running").exit_code == 69
    assert invoke(folder, "-t", "0.1", "await_startup").exit_code == 75
    said = run(second, "take_over", code=69)
    assert "may lack the latest definitions and messages, which are on: a. They are lost" in said
    said = run(second, "take_over", "--force")
    assert said == "this node is now the controller and took over 1 queue\n"
    second.await_ready()
    other = second.channel()
    assert other.get_bodies("q0") == [b"first"]
    assert not other.queue_exists("late")


@pytest.mark.nightly
@pytest.mark.parametrize("with_backup", ["ab", "b"])
def test_a_cluster_is_restored_from_backups_at_new_addresses(cluster, with_backup):
    """Follows the procedure in docs/RECOVERY.md."""
    cluster.start_all("ab")
    for name, node in cluster.nodes.items():
        ch = node.channel()
        ch.confirm()
        ch.declare_queue("both", durable=True, arguments=QUORUM)
        ch.declare_queue(f"on-{name}", durable=True)
        ch.publish(b"m", key="both")
        ch.publish(b"m", key=f"on-{name}", properties=PERSISTENT)
        ch.expect_confirms(2)
    for name in with_backup:
        run(cluster.nodes[name], "backup", str(cluster.folder / f"backup-{name}"))
    for node in cluster.nodes.values():
        node.stop(signal.SIGKILL)
    # ZooKeeper has no register under the new name, and all addresses change.
    cluster.name += "-restored"
    cluster.ports.clear()
    for name in with_backup:
        node = cluster.start(name, wait=False, folder=f"backup-{name}")
        node.expect_log("does not exist in ZooKeeper.*amqbroker ctl renew_cluster")
    run(node, "renew_cluster")
    node.await_ready()
    if with_backup == "b":
        cluster.start("a", folder="empty")
        said = run(node, "forget_cluster_node", "a", "--force")
        assert said == "node 'a' removed; 1 queue deleted\n"
    wait_until(lambda: running(node) == [("a", True), ("b", True)], "each is there once")
    wait_until(lambda: in_sync_nodes(node, "both") == ["a", "b"], "both nodes have copies")
    cluster.nodes["a"].await_ready()
    ch = cluster.nodes["a"].channel()
    assert ch.get_bodies("both") == [b"m"] * 2
    assert ch.get_bodies("on-b") == [b"m"]
    assert ch.queue_exists("on-a") == (with_backup == "ab")


@pytest.mark.nightly
def test_the_quorum_critical_check_lists_the_queues_that_need_the_node(tmp_path):
    server = RealZooKeeper(tmp_path / "zookeeper")
    server.start_all()
    try:
        with Processes(tmp_path, server) as cluster:
            first, second = cluster.start_all("ab")
            third = cluster.start("c", management=["127.0.0.1:0"])
            first.expect_log("nodes of the cluster: a, b, c;")
            declared(first, 2)
            check = "check_if_node_is_quorum_critical"
            warning, verdict = run(third, check).splitlines()
            assert "ZooKeeper cannot spare a server" in warning
            assert verdict == "no quorum queue depends on this node"
            second.stop(signal.SIGKILL)
            names = ["queue 'q0' in vhost '/'", "queue 'q1' in vhost '/'"]
            wait_until(lambda: names[1] in run(third, check, code=None), "the queues need c")
            said = run(third, check, code=69)
            assert "2 quorum queues need this node: too few other replicas are in sync" in said
            tool = invoke(str(third.data_dir), "-q", check)
            assert tool.exit_code == 69
            loss = "would lose quorum if node rabbit@localhost is stopped"
            assert [f"{name} {loss}" for name in names] == tool.stderr.splitlines()[-2:]
            third.management_url = third.expect_log("HTTP API on ").rpartition(" ")[2].strip("/")
            status, found = Api(third).ask("GET", "health/checks/node-is-quorum-critical")
            assert status == 503
            assert [each["readable_name"] for each in found["queues"]] == names
            (queue, _) = Api(third).get("queues")
            assert (queue["leader"], queue["members"], queue["online"]) == (
                *("a", ["a", "b", "c"], ["a", "c"]),
            )
            Api(third).get("health/checks/node-is-mirror-sync-critical")
            server.stop()
            first.expect_log("ZooKeeper is not responding")
            assert "nodes cannot join or leave: ZooKeeper" in run(first, "cluster_status")
            assert "unavailable: queues led by this node" in run(first, "status")
            said = run(first, check, code=69)
            assert "ZooKeeper is unavailable, so they cannot fail over" in said
    finally:
        server.stop()


# Invalid peers do not disturb a running cluster.


@pytest.fixture(scope="module")
def pair(tmp_path_factory, zookeeper):
    """A two-node cluster that the following tests share."""
    with Processes(tmp_path_factory.mktemp("pair"), zookeeper) as cluster:
        a, _ = cluster.start_all("ab")
        # Startup lines follow the one that says "ready". A connection's line comes after them all.
        a.connect().close()
        a.expect_log("closed by the client")
        yield cluster


@pytest.fixture
def watched(pair):
    """Yield node `a`. Afterwards, check that it still works and logged at most one line."""
    node, other = pair.nodes["a"], pair.nodes["b"]
    start = len(node.lines)
    yield node
    node.channel().declare_queue("q", durable=True)
    other.channel().delete_queue("q")
    caused_by_check = re.compile(r" connection \S+ -> | deleted queue 'q' ")
    lines = [line for line in node.lines[start:] if not caused_by_check.search(line)]
    assert len(lines) <= 1, lines


class RawPeer:
    """A raw client of a node's cluster port."""

    def __init__(self, pair, name="a"):
        self.socket = socket.create_connection(("127.0.0.1", pair.ports[name]), timeout=WAIT_S)
        self.cluster = pair.name

    def greet(self):
        """Complete the handshake with the cluster's secret."""
        greeting = PeerHandshake(self.cluster, "0" * 32, SECRET.encode(), connects=True)
        self.socket.sendall(greeting.take_output())
        while not greeting.receive(self.socket.recv(65536)):
            pass
        self.socket.sendall(greeting.take_output())

    def say_hello(self, version, name):
        """Send the HELLO of a starting node."""
        packer = Packer()
        packer.number(version)
        for text in ("9.9.9", "", name, "127.0.0.1:1"):
            packer.text(text)
        for number in (1, int(time.time() * 1000), 0, 0, 0, 0, 0):
            packer.number(number)
        writer = PacketWriter()
        writer.add(protocol.HELLO, packer.take())
        self.socket.sendall(b"".join(writer.take(1, 0, 0, 0)))

    def hear(self, expected):
        """Read until the `expected` bytes arrive."""
        heard = b""
        while expected not in heard:
            piece = self.socket.recv(65536)
            assert piece, heard
            heard += piece

    def is_dropped(self):
        """Read until the node closes the connection."""
        try:
            while self.socket.recv(65536):
                pass
        except ConnectionError:
            pass
        self.socket.close()
        return True


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("sent", "why"),
    [
        (
            [b"GET / HTTP/1.1\r\n\r\n", b"AMQP\x00\x00\x09\x01", RANDOM],
            "the peer is not a cluster node",
        ),
        ([b"amqbroker-cluster " + b"[" * 4000 + b"\n"], "the handshake is malformed"),
        ([b""], "no handshake within 4 s"),
    ],
    ids=["random", "nested", "silent"],
)
def test_garbage_or_silence_on_the_cluster_port_is_refused_and_logged(pair, watched, sent, why):
    start = len(watched.lines)
    for data in sent:
        peer = RawPeer(pair)
        peer.socket.sendall(data)
        assert peer.is_dropped()
    watched.expect_log(f"refused a cluster connection with 127.0.0.1:.*: {why}", start)


def test_a_peer_that_disconnects_mid_packet_does_not_disturb_the_cluster(pair, watched):
    peer = RawPeer(pair)
    peer.greet()
    peer.socket.sendall((1_000_000).to_bytes(4, "big") + bytes(500_000))
    peer.socket.close()


def test_a_peer_that_sends_a_malformed_packet_is_disconnected(pair, watched):
    start = len(watched.lines)
    peer = RawPeer(pair)
    peer.greet()
    peer.socket.sendall(b"\xff" * 1000)
    assert peer.is_dropped()
    watched.expect_log("it sent a malformed packet", start)


def test_a_node_with_an_incompatible_protocol_version_is_refused(pair, watched):
    start = len(watched.lines)
    peer = RawPeer(pair)
    peer.greet()
    peer.say_hello(99, "c")
    peer.hear(b"upgrade through an intermediate version")
    peer.socket.close()
    watched.expect_log("refused: node .* runs version 9.9.9", start)


def test_a_node_with_a_duplicate_name_is_refused_and_exits(pair, watched):
    double = pair.start("a again", node="a", wait=False)
    assert double.wait() == 1
    (line,) = [each for each in double.lines if "there are two nodes with the name 'a'" in each]
    assert "cluster.node must be unique" in line
    # It exits at the first refusal, which may come from either member.
    refusal = "refused: there are two nodes with the name 'a'"
    wait_until(lambda: any(pair.nodes[each].find_log(refusal) for each in "ab"), "it is logged")


def test_a_node_with_the_wrong_secret_logs_one_refusal(pair, watched):
    other = pair.start("c", secret="another that nobody knows", wait=False)
    other.expect_log("refused .*: its cluster.secret differs from this node's")
    other.stop()
    assert len([line for line in other.lines if "refused" in line]) == 1


def test_a_node_with_standalone_data_refuses_to_join(pair, watched):
    with broker_process(pair.folder / "alone") as alone:
        alone.stop()
    other = pair.start("alone", wait=False)
    assert other.wait() == 1
    assert other.find_log("the data directory has its own definitions")


@pytest.mark.nightly
def test_the_sync_check_and_take_over_name_the_affected_queues(cluster):
    first, second, third = cluster.start_all("abc")
    ch = first.channel()
    ch.declare_queue("alone", durable=True)
    ch.declare_queue("orders", durable=True, arguments=QUORUM)
    said = run(first, "check_if_node_is_mirror_sync_critical", code=69)
    assert "queue 'alone' in vhost '/' has its only replica here" in said
    run(second, "check_if_node_is_mirror_sync_critical")
    waited = invoke(str(first.data_dir), "-t", "1", "await_online_synchronized_mirror")
    assert waited.exit_code == 0, waited.output
    for node in (second, third):
        node.stop(signal.SIGKILL)
    for words, code in ((["take_over"], 69), (["take_over", "--force"], 0)):
        said = run(first, *words, code=code)
        assert "1 queues (orders) refuse publishes" in said
        assert "forget_cluster_node" in said


@pytest.mark.nightly
def test_shutdown_waits_until_another_node_has_stored_the_backlog_of_events(cluster):
    stopped, other = cluster.start("a"), cluster.start("b")
    listener, ch = other.channel(), stopped.channel()
    listener.declare_queue("events", durable=True)
    listener.bind("events", EVENT_EXCHANGE, "binding.deleted")
    for number in range(100):
        ch.declare_queue(f"l{number}")
        ch.bind(f"l{number}", EVENT_EXCHANGE, "binding.deleted")
    ch.declare_exchange("x")
    for number in range(500):
        ch.send(Queue.Bind(queue="l0", exchange="x", routing_key=str(number), nowait=True))
    ch.call(Exchange.Delete(exchange="x"), Exchange.DeleteOk)
    ch.peer.drop()
    stopped.stop()
    assert not stopped.find_log("may be lost")
    keys = [listener.must_get("events", no_ack=True).headers["routing_key"] for _ in range(500)]
    assert keys == [str(number) for number in range(500)]
