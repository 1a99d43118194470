"""A user receives nothing that the permissions do not allow, or no longer allow."""

import pytest
from msgspec.structs import replace
from pamqp.commands import Basic, Exchange, Queue

from amqbroker.exchanges.registry import EVENT_EXCHANGE, TRACE_EXCHANGE
from amqbroker.management.access import users
from amqbroker.management.policies import set_policy
from amqbroker.sessions.consume.consumer import REVOCATION_GRACE_S
from tests.semantics.conftest import Bench
from tests.support.cluster.access import channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.links.sites import LOCAL, Sites
from tests.support.transports import NodeBroker


@pytest.fixture(params=[NodeBroker, MemoryCluster])
def bench(request):
    """Return a broker with the user `ann`, who has no tags and all permissions in `/`."""
    bench = Bench(request.param())
    add_ann(bench.administered)
    bench.broker.run()
    return bench


def add_ann(broker):
    users.add_user(broker, "ann", broker.users.get("guest").password_hash)
    allow(broker)


def allow(broker, read=".*"):
    users.set_permissions(broker, "/", "ann", ".*", ".*", read)


def ann(bench):
    return bench.connect("ann").open_channel()


def owner(bench):
    """Return guest's channel. In a cluster, its queues are led by another node than ann's."""
    return channel(bench.broker, "a") if bench.is_cluster else bench.channel()


def revoke(bench):
    users.clear_permissions(bench.administered, "/", "ann")
    bench.broker.run()


@pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
def test_a_consumer_ends_with_its_permission(bench, kind):
    guest, ch = owner(bench), ann(bench)
    guest.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    ch.qos(10)
    ch.consume("q", "c")
    guest.publish(b"allowed", key="q")
    ch.ack(ch.expect_delivery(b"allowed").tag)
    allow(bench.administered, read="^other$")
    bench.broker.run()
    guest.publish(b"secret", key="q")
    bench.advance(REVOCATION_GRACE_S + 1)
    ch.expect(Basic.Cancel)
    assert ch.peer.waiting() == []
    assert guest.declare_queue("q", passive=True).consumer_count == 0


def test_a_consumer_survives_a_script_that_clears_and_sets_permissions(bench):
    guest, ch = owner(bench), ann(bench)
    guest.declare_queue("q", durable=True)
    ch.consume("q", "c", no_ack=True)
    revoke(bench)
    guest.fill("q", b"m")
    bench.advance(2)
    assert ch.peer.waiting() == []
    allow(bench.administered)
    bench.advance(REVOCATION_GRACE_S + 1)
    ch.expect_delivery(b"m")
    assert ch.peer.waiting() == []


def test_a_revocation_deletes_no_auto_delete_queue(bench):
    guest, ch = owner(bench), ann(bench)
    guest.declare_queue("q", auto_delete=True)
    ch.consume("q", "c", no_ack=True)
    revoke(bench)
    guest.fill("q", b"m")
    bench.advance(REVOCATION_GRACE_S + 1)
    assert ch.peer.waiting() == []
    allow(bench.administered)
    bench.advance(1)
    ch.expect_delivery(b"m")


def test_other_consumers_get_the_messages_of_a_revoked_one(bench):
    guest, ch = owner(bench), ann(bench)
    guest.declare_queue("q", durable=True)
    ch.consume("q", "c")
    guest.consume("q", "own", no_ack=True)
    revoke(bench)
    for body in (b"1", b"2"):
        guest.publish(body, key="q")
        guest.expect_delivery(body)


@pytest.mark.parametrize("lost", ["topic", "exchange"])
def test_a_subscription_ends_with_the_permission_for_its_binding(bench, lost):
    guest, ch = owner(bench), ann(bench)
    ch.declare_queue("own", exclusive=True)
    ch.bind("own", "amq.topic", "salaries.#")
    ch.consume("own", "c", no_ack=True)
    users.set_topic_permissions(bench.administered, "/", "ann", "amq.topic", "", "^salaries")
    bench.broker.run()
    guest.publish(b"allowed", exchange="amq.topic", key="salaries.a")
    ch.expect_delivery(b"allowed")
    if lost == "topic":
        users.set_topic_permissions(bench.administered, "/", "ann", "amq.topic", "", "^news")
    else:
        allow(bench.administered, read="^own$")
    bench.broker.run()
    guest.publish(b"secret", exchange="amq.topic", key="salaries.a")
    bench.advance(REVOCATION_GRACE_S + 1)
    ch.expect(Basic.Cancel)
    ch.fails(Basic.Get(queue="own"), 403)
    ch.fails(Basic.Consume(queue="own"), 403)


def test_a_shovel_stops_with_its_authors_permission():
    sites = Sites()
    broker = sites.sites["here"].node.broker
    add_ann(broker)
    sites.push(author="ann", dest_uri=LOCAL)
    sites.send(sites.here, [b"allowed"])
    allow(broker, read="^out$")
    sites.send(sites.here, [b"secret"])
    sites.advance(REVOCATION_GRACE_S + 1)
    assert sites.here.get_bodies("out") == [b"allowed"]
    assert sites.status.state == "terminated"


@pytest.mark.parametrize("tags", [(), ("monitoring", "policymaker")])
def test_only_an_administrator_binds_to_the_event_exchange(bench, tags):
    users.set_user_tags(bench.administered, "ann", tags)
    bench.broker.run()
    ch = ann(bench)
    ch.declare_queue("q", durable=True)
    bind = Queue.Bind(queue="q", exchange=EVENT_EXCHANGE, routing_key="#")
    ch.fails(bind, 403)
    ch.fails(Exchange.Bind(destination="amq.fanout", source=EVENT_EXCHANGE, routing_key="#"), 403)
    owner(bench).call(bind, Queue.BindOk)
    # The application can repeat a binding that exists.
    ch.call(bind, Queue.BindOk)


def test_a_setting_gives_rabbitmqs_rule_for_events(node):
    broker = node.broker
    add_ann(broker)
    broker.config = replace(
        broker.config, auth=replace(broker.config.auth, event_readers="permitted")
    )
    ch = ann(Bench(node))
    ch.declare_queue("q")
    ch.bind("q", EVENT_EXCHANGE, "#")


def test_neither_a_policy_nor_the_firehose_passes_events_on(node, ch):
    for name in ("events", "spy"):
        ch.declare_queue(name)
    ch.bind("events", EVENT_EXCHANGE, "queue.created")
    ch.bind("spy", "amq.fanout")
    ch.bind("spy", TRACE_EXCHANGE, "deliver.events")
    set_policy(node.broker, "/", "p", "event", {"alternate-exchange": "amq.fanout"})
    node.vhost().is_traced = True
    ch.declare_queue("new")
    ch.delete_queue("new")
    ch.must_get("events")
    assert ch.get("spy") is None
