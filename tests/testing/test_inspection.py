"""Inspection of queues and message states in a test broker or cluster."""

import os
import socket
from pathlib import Path

import pika
import pytest
from pamqp.commands import Basic

from amqbroker.testing import broker, cluster


@pytest.mark.long
def test_messages_and_totals_can_be_inspected_by_state(running, ch):
    retries = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 600_000}
    ch.declare_queue("states", durable=True, arguments={"x-group-header": "key", **retries})
    bodies = {"delayed": "a", "blocked": "a", "unacknowledged": "b", "ready": "c"}
    for body, key in bodies.items():
        ch.publish(body.encode(), key="states", properties=Basic.Properties(headers={"key": key}))
    first = ch.must_get("states")
    ch.must_get("states")
    ch.nack(first.tag)
    totals = running.states("states")
    assert {state: (each.count, each.body_bytes) for state, each in totals.items()} == {
        **{state: (1, len(state)) for state in bodies},
        "dead_lettering": (0, 0),
        "scheduled": (0, 0),
    }
    for state in bodies:
        assert [each.body for each in running.messages("states", state=state)] == [state.encode()]
    assert [each.body for each in running.messages("states")] == [b"blocked", b"ready"]
    assert running.blocked_groups("states") == {"a": 1}
    with pytest.raises(ValueError, match="state must be one of ready, "):
        running.messages("states", state="waiting")


@pytest.mark.long
def test_cluster_inspection_works_after_the_first_node_stops():
    with cluster(cluster={"copies": 3}) as nodes:
        with pika.BlockingConnection(pika.URLParameters(nodes.urls[0])) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("jobs", durable=True)
            channel.basic_publish("", "jobs", b"job", pika.BasicProperties(delivery_mode=2))
        nodes.stop(0)
        assert [each.body for each in nodes.messages("jobs")] == [b"job"]
        assert nodes.queues() == {"jobs": 1}


def test_inspection_defaults_to_the_first_start_vhost():
    with broker(first_start={"user": "ann", "password": "secret", "vhost": "orders"}) as amqp:
        with pika.BlockingConnection(pika.URLParameters(amqp.url)) as connection:
            connection.channel().queue_declare("jobs")
        assert amqp.queues() == amqp.queues("orders") == {"jobs": 0}


def test_path_settings_accept_path_objects(tmp_path):
    file = tmp_path / "definitions.json"
    file.write_text('{"vhosts": [{"name": "/"}], "queues": [{"name": "q", "vhost": "/"}]}')
    with broker(data_dir=tmp_path / "data", definitions={"file": file}) as amqp:
        assert Path(amqp.config.data_dir) == tmp_path / "data"
        assert amqp.queues() == {"q": 0}


def test_starting_a_broker_never_changes_the_process_umask(monkeypatch):
    """Even a brief change would affect files that other threads create."""
    masks = set()
    bind = socket.socket.bind

    def bind_and_look(self, address):
        masks.add(os.umask(0o022))
        bind(self, address)

    before = os.umask(0o022)
    try:
        monkeypatch.setattr(socket.socket, "bind", bind_and_look)
        with broker():
            assert masks == {0o022}
    finally:
        os.umask(before)


def test_a_test_can_set_a_policy(running, ch):
    running.set_policy("short", "^limited$", {"max-length": 1}, apply_to="queues")
    ch.declare_queue("limited")
    for _ in range(3):
        ch.publish(key="limited")
    assert running.queues()["limited"] == 1


def test_a_test_can_read_the_problems_of_its_clients(running, ch):
    ch.publish(exchange="amq.direct", key="typo")
    (problem,) = [each for each in running.problems() if each.name == "amq.direct"]
    assert (problem.kind, problem.count) == ("unroutable", 1)
    assert "'typo'" in running.report()


@pytest.mark.parametrize("start", [broker, pytest.param(cluster, marks=pytest.mark.long)])
def test_a_topology_file_can_be_applied(start, tmp_path):
    file = tmp_path / "topology.yaml"
    with start() as running:
        file.write_text("queues: [{name: orders, type: quorum}]")
        assert running.apply_definitions(file) == []
        assert running.queues() == {"orders": 0}
        file.write_text("vhosts: [{name: shop}]\nqueues: [{name: stock, vhost: shop}]")
        running.apply_definitions(file)
        assert running.queues("shop") == {"stock": 0}
        file.write_text("queues: []")
        running.apply_definitions(file, prune=".")
        assert (running.queues(), running.queues("shop")) == ({}, {"stock": 0})
        file.write_text("queues: [{name: }]")
        with pytest.raises(ValueError, match=r"topology\.yaml: line 1"):
            running.apply_definitions(file)
