"""Mistakes of clients are recorded with advice, and routine errors are not."""

import pytest
from pamqp.commands import Basic, Connection, Exchange, Queue, Tx

from amqbroker.core.client_problems import PROBLEMS_PER_GROUP_MAX
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.findings.clients import LISTED_MAX
from tests.support.client_problems import client_problems
from tests.support.cluster.access import channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.peer import Peer
from tests.support.sampling import sample

UUID = "42d01bf5-595c-389b-8f3d-49e6440a7c03"


def only(node):
    (row,) = client_problems(node.broker)
    return row


def send_returned(ch, exchange, key, **properties):
    ch.publish(
        exchange=exchange, key=key, mandatory=True, properties=Basic.Properties(**properties)
    )
    ch.expect_return()


def refuse(node, user, password="wrong-pw", **options):
    peer = Peer(node.transport())
    peer.greet()
    peer.log_in(user, password, **options)
    peer.expect(Connection.Close)
    peer.drop()


def test_returns_name_the_closest_binding_and_outlast_their_client_by_an_hour(node, ch):
    ch.declare_queue("q")
    for key in ("invoice.#", "order.*", "user.*"):
        ch.bind("q", "amq.topic", key)
    for _ in range(3):
        send_returned(ch, "amq.topic", "orders.new")
    ch.peer.close()
    row = only(node)
    assert (row["kind"], row["name"], row["count"]) == ("returned", "amq.topic", 3)
    assert "'orders.new'" in row["reason"]
    assert "'order.*', to 'q'" in row["advice"]
    assert sum("returned a message" in line for line in node.log_lines) == 1
    node.advance(3601)
    assert client_problems(node.broker) == []


def test_the_advice_follows_the_topology(node, ch):
    ch.declare_queue("task_queue")
    send_returned(ch, "", "task-queue")
    assert only(node)["advice"].endswith("did you mean 'task_queue'?")
    ch.declare_queue("task-queue")
    assert "exists now" in only(node)["advice"]


def test_the_advice_names_an_alternate_exchange_that_failed(node, ch):
    ch.declare_exchange("x", arguments={"alternate-exchange": "spare"})
    send_returned(ch, "x", "key")
    assert "missing alternate exchange 'spare'" in only(node)["advice"]
    ch.declare_exchange("spare")
    assert only(node)["advice"].endswith("alternate exchange 'spare', which had no route")


@pytest.mark.parametrize("via", ["a", "b"])
def test_a_connection_that_is_lost_after_auto_ack_deliveries_is_listed(via):
    cluster = MemoryCluster()
    declared(cluster, "a").fill("q", b"1", b"2")
    worker = channel(cluster, via)
    worker.consume("q", no_ack=True)
    cluster.advance(0.5)
    worker.peer.drop()
    (row,) = client_problems(cluster.nodes[via].node.broker)
    assert (row["kind"], row["name"]) == ("auto_ack_lost", "q")
    assert row["reason"].startswith("up to 2 ")


@pytest.mark.parametrize(
    ("samples", "options", "ending", "count"),
    [
        (3, {}, "drop", 1),
        (8, {}, "drop", 0),
        (0, {}, "close", 0),
        (0, {"auto_delete": True}, "drop", 0),
        (0, {"exclusive": True}, "drop", 0),
    ],
)
def test_only_recent_auto_ack_deliveries_from_a_lasting_queue_are_in_doubt(
    node, ch, samples, options, ending, count
):
    ch.declare_queue("q", **options)
    ch.fill("q", b"1")
    ch.consume("q", no_ack=True)
    ch.expect_delivery()
    for _ in range(samples):
        sample(node)
    getattr(ch.peer, ending)()
    assert len(client_problems(node.broker)) == count


@pytest.mark.parametrize(("prefetch", "advice"), [(0, "Set a prefetch"), (500, "Lower its")])
def test_a_client_that_is_closed_for_not_reading_is_listed(node, ch, prefetch, advice):
    ch.declare_queue("q")
    ch.qos(prefetch)
    ch.consume("q")
    node.node.client_stalled(node.core_client(ch.peer).id, 30.0, node.now)
    node.run()
    row = only(node)
    assert (row["kind"], advice in row["advice"]) == ("not_reading", True)
    assert any("Set a prefetch" in line for line in node.log_lines) == (prefetch == 0)


def test_replies_to_callers_that_have_left_are_routine(node, ch):
    send_returned(ch, "", "amq.gen-abc")
    send_returned(ch, "", "amq.rabbitmq.reply-to.abc")
    ch.declare_queue("replies.host1")
    ch.call(Queue.Delete(queue="replies.host1"), Queue.DeleteOk)
    send_returned(ch, "", "replies.host1", correlation_id="1")
    send_returned(ch, "amq.topic", UUID, correlation_id="1")
    assert client_problems(node.broker) == []
    send_returned(ch, "", "requests", correlation_id="1", reply_to="me")
    send_returned(ch, "amq.topic", f"order.{UUID}")
    send_returned(ch, "", "ordres", correlation_id="1")
    assert len(client_problems(node.broker)) == 3


def test_probes_are_routine(node, ch):
    other = node.channel()
    other.declare_queue("private", exclusive=True)
    other.declare_queue("q")
    other.call(Basic.Consume(queue="q", exclusive=True), Basic.ConsumeOk)
    ch.fails(Queue.Declare(queue="missing", passive=True), 404)
    ch.fails(Exchange.Declare(exchange="missing", passive=True), 404)
    ch.fails(Queue.Declare(queue="private", passive=True), 405)
    ch.fails(Queue.Delete(queue="q", if_unused=True), 406)
    ch.fails(Basic.Consume(queue="q", exclusive=True), 403)
    node.core_client(ch.peer).force_close("maintenance")
    assert client_problems(node.broker) == []


@pytest.mark.parametrize(
    ("method", "code", "name", "advice"),
    [
        (Queue.Declare(queue="jobs", durable=True), 406, "jobs", "same options"),
        (Queue.Declare(queue="jobs", exclusive=True), 405, "jobs", "own exclusive queue"),
        (Queue.Declare(queue="new", arguments={"x-expires": "1"}), 406, "new", "type and value"),
        (Queue.Bind(queue="jobs"), 403, "", "default exchange"),
        (Basic.Consume(queue="job"), 404, "job", "did you mean 'jobs'?"),
        (Basic.Ack(7), 406, "", "only once"),
    ],
)
def test_a_channel_error_gets_advice(node, ch, method, code, name, advice):
    ch.declare_queue("jobs")
    close = ch.fails(method, code)
    row = only(node)
    assert (row["kind"], row["name"], row["user"]) == ("channel_error", name, "guest")
    assert row["reason"].startswith(close.reply_text)
    assert advice in row["advice"]


def test_acks_with_auto_ack_share_an_entry_of_their_queue(node, ch):
    ch.declare_queue("q")
    for tag in (1, 2):
        ch.consume("q", no_ack=True)
        ch.fails(Basic.Ack(tag), 406)
    row = only(node)
    assert (row["name"], row["count"]) == ("q", 2)
    assert "auto-ack off" in row["advice"]


def test_a_commit_that_fails_after_a_timeout_is_no_further_mistake(node, ch):
    ch.declare_queue("q", arguments={"x-consumer-timeout": 1000})
    ch.publish(key="q")
    ch.call(Tx.Select(), Tx.SelectOk)
    tag = ch.must_get("q").tag
    node.advance(2)
    ch.ack(tag)
    ch.fails(Tx.Commit(), 406)
    assert only(node)["kind"] == "consumer_timeout"


def test_a_connection_error_is_recorded(node, ch):
    ch.peer.send(9, Basic.Qos())
    ch.peer.expect(Connection.Close)
    assert only(node)["kind"] == "connection_error"


def test_missed_heartbeats_are_recorded(node):
    node.connect(heartbeat=1)
    node.advance(5)
    assert only(node)["kind"] == "missed_heartbeats"


@pytest.mark.parametrize(
    ("arguments", "endings"),
    [
        ({"message-ttl": 1}, ["'x-message-ttl'?"]),
        ({"x_max_priority": 1}, ["'x-max-priority'?"]),
        ({"x-delayed-retry-min": 1}, ["'x-delayed-retry-type'"]),
        ({"x-delayed-retry-min": 1, "x-delayed-retry-type": "disabled"}, []),
        ({"message-ttl": 1, "x-message-ttl": 1, "owner": "ann", "x-ha-policy": "all"}, []),
    ],
)
def test_only_ineffective_arguments_are_recorded(node, ch, arguments, endings):
    ch.declare_queue("q", arguments=arguments)
    assert [row["reason"].split()[-1] for row in client_problems(node.broker)] == endings


def test_unknown_arguments_do_not_use_up_the_hints(node, ch):
    for number in range(6):
        ch.declare_queue("q", arguments={f"x-{number}-{each}": 1 for each in range(20)})
    ch.declare_queue("q", arguments={"x-max-lenght": 1})
    assert "x-max-length" in only(node)["reason"]


@pytest.mark.long
def test_refused_logins_show_no_password_and_do_not_displace_other_users(node):
    refuse(node, "guest", properties={"connection_name": "amqp://guest:wrong-pw@host/"})
    for number in range(PROBLEMS_PER_GROUP_MAX + 1):
        refuse(node, f"wrong-pw{number}", "guest")
    rows = client_problems(node.broker)
    assert {row["user"]: row["count"] for row in rows} == {"guest": 1, "": 11}
    assert "wrong-pw" not in str(rows)


def test_a_flood_displaces_only_its_own_kind(node, ch):
    send_returned(ch, "", "missing")
    for number in range(30):
        ch.fails(Basic.Get(queue=f"q{number}"), 404)
    kinds = sorted(row["kind"] for row in client_problems(node.broker))
    assert kinds == ["channel_error"] * PROBLEMS_PER_GROUP_MAX + ["returned"]


def test_noisy_tenants_do_not_hide_a_quiet_one(node, ch):
    ch.fails(Basic.Get(queue="quiet"), 404)
    node.advance(1)
    node.is_unfinished = True
    for tenant in range(20):
        vhost = node.broker.vhosts[f"t{tenant}"] = VirtualHost(f"t{tenant}", None)
        for number in range(10):
            vhost.client_problems.add("channel_error", "queue", str(number), "", "", node.now)
    rows = client_problems(node.broker)
    assert "quiet" in [row["name"] for row in rows]
    assert [row["count"] for row in rows if not row["advice"]] == [201 - LISTED_MAX]


def test_an_error_on_another_node_is_recorded_once(cluster):
    peer = Peer(cluster.transport())
    peer.handshake()
    ch = peer.open_channel()
    ch.declare_queue("q", durable=True)
    ch.fails(Queue.Declare(queue="missing", passive=True), 404)
    ch.fails(Basic.Consume(queue="q", arguments={"x-priority": "high"}), 406)
    ch.declare_queue("ttl", durable=True, arguments={"message-ttl": 1})
    rows = client_problems(*(each.broker for each in cluster.nodes.values()))
    assert sorted((row["name"], row["count"]) for row in rows) == [("q", 1), ("ttl", 1)]
