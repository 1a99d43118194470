"""Publishes for a silent node are held back, kept and rerouted, and never dropped unnoticed."""

from functools import partial

import pytest
from pamqp.commands import Basic, Connection, Exchange, Queue

from amqbroker.cluster.clients import parked
from amqbroker.cluster.clients.parked import GRACE_S
from amqbroker.management.findings.kinds import LOSS_KINDS
from amqbroker.management.listings.connections import blocked_reason, connection_state
from amqbroker.sessions.registry import registry_of
from tests.cluster.clients.floods import (
    EXHAUSTED,
    FULL,
    LARGE,
    buffered_bytes,
    confirming,
    flood,
    lost_count,
    shrink_buffers,
    subscribe,
)
from tests.support.cluster.absences import declare_dead, pause, seen, wake
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.disk_faults import has_logged
from tests.support.interpreted import needs_interpreted
from tests.support.peer import Peer

pytestmark = needs_interpreted


@pytest.fixture(autouse=True)
def small_buffers_without_a_spill(monkeypatch, cluster):
    shrink_buffers(monkeypatch, spill_count=0)


# Backpressure.


@pytest.mark.parametrize("silent_s", [0.1, 4.0])
@pytest.mark.parametrize("options", [{"durable": True}, {}, {"exclusive": True}], ids=str)
def test_a_flood_loses_nothing_and_delays_no_other_connection(cluster, silent_s, options):
    worker, healthy = subscribe(cluster, **options), subscribe(cluster, "a", "healthy")
    flooder, other = channel(cluster, "c"), confirming(cluster)
    pause(cluster, seconds=silent_s)
    bodies = flood(flooder)
    cluster.advance(4.0)
    bodies += flood(flooder)
    other.publish(b"job", key="healthy")
    assert (seen(other), seen(healthy)) == ([Basic.Ack], [b"job"])
    assert buffered_bytes(cluster) < (3 * FULL + 1 if silent_s < 1 else FULL + 1) * LARGE
    wake(cluster)
    assert seen(worker) == bodies
    assert broker(cluster, "c").cluster.gate is None


@pytest.mark.parametrize("is_clean", [True, False])
def test_a_held_publisher_that_hangs_up_loses_nothing(cluster, is_clean):
    worker, flooder = subscribe(cluster, durable=True), channel(cluster, "c")
    pause(cluster)
    bodies = flood(flooder)
    if is_clean:
        flooder.peer.send(0, Connection.Close(200, "", 0, 0))
    else:
        flooder.peer.transport.close()
    cluster.advance(7.0)
    wake(cluster)
    assert seen(worker) == bodies


@pytest.mark.parametrize("follows", ["nothing", "qos", "publish"])
def test_a_held_publishers_ack_overtakes_only_the_commands_of_other_channels(cluster, follows):
    subscribe(cluster)
    ch = channel(cluster, "c")
    ch.declare_queue("healthy")
    ch.publish(b"job", key="healthy")
    tag = ch.must_get("healthy").tag
    pause(cluster)
    flood(ch.peer.open_channel())
    if follows == "qos":
        ch.send(Basic.Qos(prefetch_count=1))
    elif follows == "publish":
        ch.publish(b"result", key="healthy")
    ch.ack(tag)
    cluster.advance(0.2)
    assert queue(cluster, "c", "healthy").unacked_count == (follows != "nothing")


@pytest.mark.parametrize("returns", [True, False])
def test_a_held_publisher_is_notified_logged_and_listed_as_blocked(cluster, returns):
    subscribe(cluster, durable=True)
    flooder, other = channel(cluster, "c"), channel(cluster, "c")

    def states():
        clients = registry_of(broker(cluster, "c")).local_clients()
        return [(connection_state(each), blocked_reason(each)) for each in clients]

    pause(cluster)
    flood(flooder)
    cluster.advance(2.5)
    assert (seen(flooder), seen(other)) == ([Connection.Blocked], [])
    assert states() == [("blocked", "waiting for an unreachable node"), ("running", "")]
    assert sum("waiting for an unreachable node" in e for e in cluster.nodes["c"].log_lines) == 1
    (wake if returns else declare_dead)(cluster)
    cluster.advance(1.0)
    assert seen(flooder)[-1] is Connection.Unblocked
    assert states() == [("running", "")] * 2


def test_a_light_publisher_uses_the_reserve_until_that_is_full(cluster):
    subscribe(cluster, exclusive=True)
    pause(cluster)
    flood(channel(cluster, "c"))
    publishers = [confirming(cluster) for _ in range(EXHAUSTED)]
    for each in publishers:
        flood(each, 1)
    assert sum(seen(each) == [Basic.Ack] for each in publishers) == EXHAUSTED - FULL


def test_small_replies_have_a_reserve_of_their_own(cluster):
    subscribe(cluster, exclusive=True)
    pause(cluster)
    for _ in range(EXHAUSTED + 1):
        flood(channel(cluster, "c"), 1)
    cluster.advance(0.2)
    buffered, servers = buffered_bytes(cluster), [confirming(cluster) for _ in range(20)]
    for each in servers:
        each.publish(b"reply", key="q")
    assert (seen(servers[0]), seen(servers[-1])) == ([Basic.Ack], [])
    assert buffered < buffered_bytes(cluster) < buffered + LARGE


def test_a_broadcast_counts_once(cluster):
    subscribers = [subscribe(cluster, name=f"q{n}", exclusive=True) for n in range(2 * FULL)]
    publisher = confirming(cluster)
    pause(cluster)
    for _ in range(2):
        publisher.publish(bytes(LARGE), exchange="amq.fanout")
    assert seen(publisher) == [Basic.Ack] * 2
    wake(cluster)
    assert all(len(seen(each)) == 2 for each in subscribers)
    assert buffered_bytes(cluster) == 0


def test_kept_broadcasts_share_the_record_of_their_queues(cluster):
    for node in "abc":
        subscribe(cluster, node, node)
    publisher = channel(cluster, "c")
    pause(cluster)
    for key in "121":
        publisher.publish(b"news", exchange="amq.fanout", key=key)
    kept = broker(cluster, "c").cluster.forwarding._buffers["b"].publishes
    assert (len(kept), len({id(each.served.routed) for each in kept})) == (3, 1)


def test_a_held_publishers_input_trickles_into_a_full_buffer_up_to_a_limit(cluster):
    worker, flooder = subscribe(cluster, durable=True), channel(cluster, "c")
    pause(cluster)
    bodies, node = flood(flooder), broker(cluster, "c")
    cluster.advance(0.2)
    [client] = registry_of(node).local_clients()
    buffer, watermark = client.read_ahead, node.alarms.memory_watermark
    node.alarms.memory_watermark = 7 * node.read_ahead_bytes
    assert (client.must_pause(), buffer.is_trickle_due()) == (True, True)
    buffer.trickle(LARGE)
    assert (client.must_pause(), buffer.is_trickle_due()) == (False, False)
    bodies += flood(flooder, 1)
    assert client.must_pause()
    node.alarms.memory_watermark = watermark
    cluster.advance(0.5)
    assert buffer.is_trickle_due()
    node.alarms.memory_watermark = 3 * node.read_ahead_bytes
    assert not buffer.is_trickle_due()
    node.alarms.memory_watermark = watermark
    wake(cluster)
    assert seen(worker) == bodies
    assert buffer.is_trickle_due()


def spool(client, read=None):
    buffer = client.read_ahead
    for chunk in buffer.unspooled_chunks(2**30):
        buffer.mark_spooled(chunk, read or partial(bytes, chunk.data))


@pytest.mark.parametrize("hangs_up", [False, True])
def test_spooled_input_takes_no_memory_and_runs_in_order(cluster, hangs_up):
    worker, flooder = subscribe(cluster, durable=True), channel(cluster, "c")
    pause(cluster)
    bodies, node = flood(flooder), broker(cluster, "c")
    cluster.advance(0.2)
    [client] = registry_of(node).local_clients()
    buffer, watermark, before = (
        client.read_ahead,
        node.alarms.memory_watermark,
        node.read_ahead_bytes,
    )
    assert not buffer.must_spool()
    node.alarms.memory_watermark = 3 * before
    assert (buffer.must_spool(), buffer.is_trickle_due()) == (True, False)
    accounted = cluster.nodes["c"].node.memory_usage().total()
    spool(client)
    assert cluster.nodes["c"].node.memory_usage().total() < accounted - before // 2
    assert (buffer.must_spool(), buffer.is_trickle_due(), buffer.size) == (False, True, before)
    node.alarms.memory_watermark = watermark
    if hangs_up:
        flooder.peer.transport.close()
    wake(cluster)
    assert (seen(worker), node.read_ahead_bytes) == (bodies, 0)


@pytest.mark.parametrize("hangs_up", [False, True])
def test_unreadable_spooled_input_ends_only_its_connection(cluster, hangs_up, tmp_path):
    worker, flooder = subscribe(cluster, durable=True), channel(cluster, "c")
    pause(cluster)
    bodies, node = flood(flooder), broker(cluster, "c")
    cluster.advance(0.2)
    spool(*registry_of(node).local_clients(), (tmp_path / "missing").read_bytes)
    if hangs_up:
        flooder.peer.transport.close()
    wake(cluster)
    arrived = seen(worker)
    assert arrived == bodies[: len(arrived)] != bodies
    assert (list(registry_of(node).local_clients()), node.read_ahead_bytes) == ([], 0)
    assert has_logged(cluster, "c", "its input cannot be read from disk")


def test_dead_letters_wait_in_their_source_while_the_buffer_is_full(cluster):
    worker, ch = subscribe(cluster), channel(cluster, "c")
    expiry = {"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"}
    ch.declare_queue("source", arguments=expiry)
    pause(cluster)
    bodies = flood(ch, key="source")
    cluster.advance(0.5)
    assert buffered_bytes(cluster) < (FULL + 1) * LARGE
    wake(cluster)
    cluster.advance(3.0)
    assert seen(worker) == bodies


@pytest.mark.parametrize("returns", [True, False])
@pytest.mark.parametrize("silent_s", [0.1, 4.0])
def test_an_overflow_waits_for_its_durable_target(cluster, silent_s, returns):
    worker, ch = subscribe(cluster, durable=True), confirming(cluster)
    overflow = {"x-max-length": 0, "x-dead-letter-exchange": "amq.fanout"}
    ch.declare_queue("source", arguments=overflow)
    pause(cluster, seconds=silent_s)
    bodies = flood(ch, 3, key="source")
    cluster.advance(4.0)
    ch.expect_confirms(3)
    (wake if returns else declare_dead)(cluster)
    assert (seen(worker), lost_count(cluster)) == ((bodies, 0) if returns else ([], 3))
    assert broker(cluster, "c").cluster.gate is None


def test_overflows_end_with_the_reserve(cluster):
    worker, ch = subscribe(cluster, durable=True), channel(cluster, "c")
    overflow = {"x-max-length": 0, "x-dead-letter-exchange": "amq.fanout"}
    ch.declare_queue("source", arguments=overflow)
    pause(cluster)
    bodies = flood(ch, 2 * EXHAUSTED, key="source")
    wake(cluster)
    assert seen(worker) == bodies[:EXHAUSTED]


@pytest.mark.parametrize("is_held", [True, False])
def test_a_client_whose_heartbeats_are_not_read_stays_connected(cluster, is_held):
    subscribe(cluster)
    peer = Peer(cluster.nodes["c"].transport())
    peer.handshake(heartbeat=1)
    ch = peer.open_channel()
    if is_held:
        cluster.hung = {"b"}
    else:
        cluster.cuts = {frozenset("ac"), frozenset("bc")}
    for step in range(18):
        peer.send_raw(b"\x08\0\0\0\0\0\0\xce")
        if is_held and step == 8:
            flood(ch)
        cluster.advance(0.5)
    assert not peer.transport.closed


# Subscribers.


@pytest.mark.parametrize("silent_s", [0.1, 4.0])
@pytest.mark.parametrize("arguments", [{}, {"x-overflow": "reject-publish", "x-max-length": 1}])
def test_a_mandatory_reply_is_confirmed_and_kept_beyond_the_limit(cluster, silent_s, arguments):
    caller, server = channel(cluster, "b"), confirming(cluster)
    caller.declare_queue("q", exclusive=True, arguments=arguments)
    pause(cluster, seconds=silent_s)
    for _ in range(3):
        server.publish(b"reply", key="q", mandatory=True)
    cluster.advance(4.0)
    server.expect_confirms(3)
    wake(cluster)
    assert caller.get_bodies("q") == [b"reply"] * 3


# A node that stays dead.


@pytest.mark.parametrize("returns", [True, False])
def test_an_alternate_exchange_takes_over_only_at_the_deadline(cluster, returns):
    fallback, publisher = subscribe(cluster, "a", name="fallback"), confirming(cluster)
    declare = Exchange.Declare(exchange="jobs", arguments={"alternate-exchange": "amq.fanout"})
    fallback.call(declare, Exchange.DeclareOk)
    workers = [subscribe(cluster, name=name, exchange="jobs") for name in "pq"]
    pause(cluster)
    publisher.publish(b"job", exchange="jobs")
    assert (seen(publisher), seen(fallback)) == ([Basic.Ack], [])
    (wake if returns else declare_dead)(cluster)
    cluster.advance(GRACE_S)
    assert [seen(each) for each in workers] == [[b"job"] * returns] * 2
    assert (seen(fallback), lost_count(cluster)) == ([b"job"] * (not returns), 0)


@pytest.mark.parametrize("bound", ["", "healthy", "alternate"])
def test_a_later_subscriber_gets_none_of_a_dead_subscribers_messages(cluster, bound):
    fallback = subscribe(cluster, "a", name="fallback")
    declare = Exchange.Declare(exchange="jobs", arguments={"alternate-exchange": "amq.fanout"})
    fallback.call(declare, Exchange.DeclareOk)
    exchange = "amq.fanout" if bound == "alternate" else "jobs"
    subscribe(cluster, exchange=exchange, exclusive=True)
    if bound == "healthy":
        subscribe(cluster, "a", "healthy", exchange)
    pause(cluster)
    publisher = channel(cluster, "c")
    publisher.publish(b"old", exchange="jobs")
    newcomer = subscribe(cluster, "a", "newcomer", exchange)
    declare_dead(cluster)
    cluster.advance(GRACE_S + 1)
    assert (seen(newcomer), seen(fallback)) == ([], [b"old"] * (bound != "healthy"))


@pytest.mark.parametrize("is_delayed", [False, True])
@pytest.mark.parametrize("kind", ["x-consistent-hash", "x-modulus-hash"])
def test_a_hash_exchange_passes_on_the_share_of_a_dead_node(cluster, kind, is_delayed):
    publisher = channel(cluster, "c")
    declare = Exchange.Declare(exchange="jobs", exchange_type=kind)
    if is_delayed:
        declare.exchange_type, declare.arguments = "x-delayed-message", {"x-delayed-type": kind}
    publisher.call(declare, Exchange.DeclareOk)
    healthy, _ = (subscribe(cluster, node, node, "jobs", "1", exclusive=True) for node in "cb")
    pause(cluster)
    for number in range(20):
        publisher.publish(b"job", exchange="jobs", key=str(number))
    own_count = len(seen(healthy))
    declare_dead(cluster)
    assert own_count < len(seen(healthy)) == 20


@pytest.mark.parametrize("node", "ac")
@pytest.mark.parametrize("exclusive", [False, True])
def test_a_queue_that_is_declared_again_gets_its_publishes_in_order(cluster, node, exclusive):
    subscribe(cluster, exclusive=exclusive)
    sibling = subscribe(cluster, "a", "sibling")
    publisher, moved = channel(cluster, "c"), channel(cluster, node)
    pause(cluster)
    publisher.publish(b"kept", exchange="amq.fanout")
    newcomer = subscribe(cluster, "a", "newcomer")
    moved.send(Queue.Declare(queue="q", exclusive=exclusive))
    cluster.advance(0.5) if exclusive else declare_dead(cluster)
    moved.expect(Queue.DeclareOk)
    moved.bind("q", "amq.fanout")
    publisher.publish(b"later", exchange="amq.fanout")
    cluster.advance(GRACE_S + 0.5)
    assert moved.get_bodies("q") == seen(sibling) == [b"kept", b"later"]
    assert (seen(newcomer), lost_count(cluster)) == ([b"later"], 0)


@pytest.mark.parametrize("kind", ["blocked dead letter", "mandatory"])
def test_a_queue_that_is_declared_again_gets_the_messages_that_were_not_kept(cluster, kind):
    limit = {"x-overflow": "reject-publish", "x-max-length": 10}
    subscribe(cluster, arguments=limit)
    ch, moved = channel(cluster, "c"), channel(cluster, "a")
    expiry = {"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    ch.declare_queue("source", arguments=expiry)
    pause(cluster)
    ch.publish(b"job", key="q" if kind == "mandatory" else "source", mandatory=True)
    ch.peer.transport.close()
    declare_dead(cluster)
    moved.declare_queue("q", arguments=limit)
    cluster.advance(0.5)
    assert moved.get_bodies("q") == [b"job"]


def test_a_publish_between_the_deletion_and_the_new_declaration_waits(cluster):
    subscribe(cluster)
    publisher, moved = channel(cluster, "c"), channel(cluster, "a")
    pause(cluster)
    publisher.publish(b"before", key="q")
    declare_dead(cluster)
    publisher.publish(b"between", key="q")
    moved.declare_queue("q")
    cluster.advance(0.5)
    assert moved.get_bodies("q") == [b"before", b"between"]


@pytest.mark.parametrize("is_own", [True, False])
@pytest.mark.parametrize("ttl_ms", [500, 60_000])
def test_a_queue_that_is_declared_again_gets_no_expired_message(cluster, ttl_ms, is_own):
    subscribe(cluster)
    pause(cluster)
    properties = Basic.Properties(expiration=str(ttl_ms) if is_own else None)
    channel(cluster, "c").publish(b"call", key="q", properties=properties)
    cluster.advance(0.5)
    declare_dead(cluster)
    moved = channel(cluster, "a")
    moved.declare_queue("q", arguments={} if is_own else {"x-message-ttl": ttl_ms})
    cluster.advance(0.2)
    assert moved.get_bodies("q") == ([] if ttl_ms == 500 else [b"call"])


def test_orphans_are_not_routed_while_no_queue_could_take_them(cluster, monkeypatch):
    subscribe(cluster)
    pause(cluster)
    channel(cluster, "c").publish(b"news", exchange="amq.fanout")
    monkeypatch.delattr(parked, "Routing")
    declare_dead(cluster)
    cluster.advance(GRACE_S)
    assert lost_count(cluster) == 1


def test_a_late_declaration_leaves_time_for_its_binding(cluster):
    subscribe(cluster)
    pause(cluster)
    channel(cluster, "c").publish(b"kept", exchange="amq.fanout")
    declare_dead(cluster)
    moved = channel(cluster, "a")
    moved.declare_queue("q")
    cluster.advance(GRACE_S)
    moved.bind("q", "amq.fanout")
    cluster.advance(0.3)
    assert moved.get_bodies("q") == [b"kept"]


def test_a_held_flood_reaches_the_queue_that_is_declared_again(cluster):
    subscribe(cluster)
    moved = channel(cluster, "a")
    pause(cluster)
    bodies = flood(channel(cluster, "c"))
    declare_dead(cluster)
    moved.declare_queue("q")
    cluster.advance(0.5)
    assert moved.get_bodies("q") == bodies


@pytest.mark.parametrize("options", [{"durable": True}, {}, {"exclusive": True}], ids=str)
def test_the_rest_is_counted_logged_and_listed_as_a_loss(cluster, options):
    subscribe(cluster, **options)
    pause(cluster)
    flood(channel(cluster, "c"), 2)
    declare_dead(cluster)
    cluster.advance(GRACE_S)
    [series] = broker(cluster, "c").context.ledger.drops.current()
    assert (series.name, series.count, lost_count(cluster)) == ("q", 2, 2)
    assert series.reason.name in LOSS_KINDS
    assert any("for queue 'q' in vhost '/', because" in e for e in cluster.nodes["c"].log_lines)
    assert broker(cluster, "c").cluster.gate is None
