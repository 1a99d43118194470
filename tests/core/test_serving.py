"""Each cell of the table in core/serving.py."""

import pytest

from amqbroker.core.dead_letters.router import CHECKPOINT_UNROUTABLE_MAX
from amqbroker.queues.state_names import DEAD_LETTERING
from amqbroker.queues.states import count_in
from amqbroker.queues.statistics.stored import save_ledger
from amqbroker.transfer.leases import Leases
from tests.support.cluster.access import channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.queues.dead_letters import AT_LEAST_ONCE, FULL, TO_DEAD, reject
from tests.support.queues.schedules import schedule

QUORUM = {"x-queue-type": "quorum"}
PLANNED = ["clean stop", "handover"]


class Service:
    """The queue `q` on a single node, or led by node b, and one way to interrupt it."""

    def __init__(self, event):
        self.event, self.is_planned = event, event in PLANNED
        self.cluster = MemoryCluster() if event in ("handover", "failover") else None
        self.node = self.cluster.nodes["b"] if self.cluster else MemoryNode()
        self.site = self.cluster or self.node
        for node in self.cluster.up() if self.cluster else [self.node]:
            leases = Leases(node.broker)
            if node is self.node:
                self.leases = leases
        self._connect()

    def _connect(self):
        self.ch = channel(self.cluster, self.node.name) if self.cluster else self.node.channel()

    @property
    def queue(self):
        return self.node.broker.vhosts["/"].queues["q"]

    def declare(self, arguments, *bodies):
        self.ch.declare_queue("q", durable=True, arguments=QUORUM | arguments)
        self.site.advance(0.5)
        self.ch.fill("q", *bodies, properties=PERSISTENT)

    def interrupt(self):
        """Interrupt at once if that is planned, and otherwise after the periodic saves."""
        self.site.advance(0 if self.is_planned else 1.5)
        if self.cluster:
            self.cluster.drain("b") if self.is_planned else self.node.stop()
            self.cluster.advance(1.0 if self.is_planned else 4.0)
            leader = self.cluster.administered.vhosts["/"].queues["q"].leader
            assert leader != "b"
            self.node = self.cluster.nodes[leader]
        else:
            if self.is_planned:
                self.ch.peer.close()
                self.node.node.stop(self.node.now)
                self.node.run()
            self.node.restart(clean=False)
            Leases(self.node.broker)
        self._connect()


@pytest.fixture(params=[*PLANNED, "crash", "failover"])
def service(request):
    return Service(request.param)


def test_retry_delays_and_schedules_are_kept(service):
    retries = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000}
    service.declare(retries | {"x-schedule-header": "eta"}, b"failed")
    service.ch.reject(service.ch.must_get("q").tag)
    schedule(service.node, service.ch, 60)
    service.interrupt()
    assert (service.queue.retrying_count(), service.queue.scheduled_count()) == (1, 1)


def test_used_tokens_are_kept(service):
    service.declare({"x-delivery-rate": "1/d"}, b"1", b"2")
    service.ch.must_get("q", no_ack=True)
    service.interrupt()
    assert (service.ch.get("q"), service.queue.ready_count()) == (None, 1)


def test_the_ledger_continues(service):
    service.declare({}, b"1", b"2")
    service.ch.must_get("q", no_ack=True)
    if not service.is_planned:
        save_ledger(service.queue)  # as a server's sampling does
    service.interrupt()
    totals = service.queue.ledger.totals()
    assert (totals["entered"], "interruptions" in totals) == (2, not service.is_planned)


def test_a_named_stream_consumer_continues(service):
    arguments = {"x-stream-offset": "first", "x-stream-consumer-name": "reader"}
    service.declare({"x-queue-type": "stream"}, b"1", b"2")
    service.ch.qos(1)
    service.ch.consume("q", arguments=arguments)
    service.ch.ack(service.ch.expect_delivery(b"1").tag)
    service.interrupt()
    service.ch.qos(1)
    service.ch.consume("q", arguments=arguments)
    assert service.ch.expect_delivery().body == b"2"


def test_at_least_once_dead_letters_keep_waiting(service):
    service.declare(AT_LEAST_ONCE)
    reject(service.ch, [b"m"])
    service.interrupt()
    assert (service.ch.get("q"), count_in(service.queue, DEAD_LETTERING)) == (None, 1)


@pytest.mark.parametrize("limit", [FULL, FULL | {"x-max-length-bytes": 1}])
def test_other_dead_letters_keep_waiting_only_if_planned(service, limit):
    service.ch.declare_queue("dead", durable=True, arguments=QUORUM | limit)
    service.declare(TO_DEAD)
    reject(service.ch, [b"large"])
    service.interrupt()
    counts = count_in(service.queue, DEAD_LETTERING), service.queue.ready_count()
    assert counts == ((1, 0) if service.is_planned else (0, 1))


def test_a_lease_continues_only_if_planned(service):
    service.declare({}, b"m")
    lease = service.leases.open("lease", service.queue.vhost, service.queue, 1, lambda: None)
    service.site.run()
    lease.start_expiry(60.0)
    service.interrupt()
    counts = service.queue.unacked_count, service.queue.ready_count()
    assert counts == ((1, 0) if service.is_planned else (0, 1))


def test_flags_are_exact_only_if_planned(service):
    service.declare({}, b"delivered", b"untouched")
    service.ch.must_get("q")
    service.interrupt()
    flags = [service.ch.must_get("q").redelivered for _ in range(2)]
    assert flags == [True, not service.is_planned]


@pytest.mark.nightly
@pytest.mark.parametrize("service", PLANNED, indirect=True)
def test_the_last_checkpoint_lists_every_dead_letter(service):
    count, ch = CHECKPOINT_UNROUTABLE_MAX + 1, service.ch
    service.declare(AT_LEAST_ONCE)
    with ch.peer.one_write():
        for _ in range(count):
            ch.publish(key="q")
    ch.consume("q")
    ch.nack(count, multiple=True, requeue=False)
    service.site.advance(1.0)
    service.interrupt()
    assert (service.ch.get("q"), count_in(service.queue, DEAD_LETTERING)) == (None, count)


def test_a_stop_stays_clean_if_timers_fire_during_its_last_sync(node, ch):
    for name, arguments in {"expiring": {"x-message-ttl": 500}, "untouched": {}}.items():
        ch.declare_queue(name, durable=True, arguments=arguments)
        ch.fill(name, b"m", properties=PERSISTENT)
    node.disk_is_slow = True
    node.node.stop(node.now)
    node.advance(1.0)
    node.disk_is_slow = False
    node.advance(1.0)
    node.restart(clean=False)
    assert not node.channel().must_get("untouched").redelivered
