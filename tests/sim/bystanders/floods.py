"""Before the deadline, nothing is dropped or deleted, however much is published to a silent node.

Unless their disks are full, publishers and healthy subscribers do not wait for it either. If the
node stays dead, a message reaches the queue that takes its place, or its publisher is told, or it
is listed as a loss.
"""

from msgspec.structs import replace
from pamqp.commands import Basic, Channel, Confirm, Connection, Exchange, Queue, Tx

from amqbroker.management.findings.kinds import LOSS_KINDS
from tests.sim.bystanders import runs
from tests.sim.bystanders.applications import FEATURES
from tests.sim.bystanders.client import VHOST, Client, paused
from tests.sim.features.faults import Faults
from tests.support.cluster.absences import DEADLINE_S, TIMEOUT_S
from tests.support.cluster.paging import small_memory
from tests.support.peer import Message

FLOW_COUNT = 8
BACKLOG_COUNT = 20
# The number and size of the messages that a heavy and a light publisher send during the silence.
HEAVY, LIGHT = (60, 400_000), (12, 100)
# With this many more, a publisher also exceeds what may be in flight before the node is removed.
EXCESS_COUNT = 30
ROUTES = ("queue", "queue", "fanout", "headers", "hash", "alternate", "dead letters", "delayed")
LIFETIMES = ({"durable": True}, {}, {"auto_delete": True}, {"exclusive": True})
MODES = ("plain", "plain", "hangs up", "confirms", "confirms", "transaction")
EXCHANGES = {
    "fanout": ("fanout", {}),
    "headers": ("headers", {}),
    "hash": ("x-consistent-hash", {}),
    "alternate": ("topic", {}),
    "delayed": ("x-delayed-message", {"x-delayed-type": "fanout"}),
}
HARM = (Connection.Close, Channel.Close, Basic.Cancel, Basic.Nack)


def _numbers(client):
    return [int(each.body[:8]) for each in client.got(Message)]


class Reader(Client):
    """Holds a queue and its backlog with a prefetch limit of 1, until it is told to read."""

    def __init__(self, node, *frames):
        consume = Basic.Consume(queue=frames[0].queue)
        super().__init__(node, *frames, Basic.Qos(prefetch_count=1, global_=True), consume)
        self._acked_count = 0

    def read(self):
        """Acknowledge the deliveries, and return whether there were any."""
        new = self.got(Message)[self._acked_count :]
        if new and not self._acked_count:
            self.channel.send(Basic.Qos(prefetch_count=100, global_=True))
        self._acked_count += len(new)
        for each in new:
            self.channel.ack(each.tag)
        return bool(new)


class Flow:
    """A publisher on a healthy node, and an unreplicated queue on the node that falls silent."""

    def __init__(self, cluster, random, victim, number):
        self.name, self.route = f"flow{number}", random.choice(ROUTES)
        self.mode, self.lifetime = random.choice(MODES), random.choice(LIFETIMES)
        self.is_mandatory = self.route == "queue" and random.random() < 0.5
        # Dead letters and delayed messages have no publisher that could be held back.
        self.is_indirect = self.route in ("dead letters", "delayed")
        self.is_heavy = number < 2
        self._node = random.choice([each for each in cluster.up() if each is not victim])
        arguments = random.choice(FEATURES)
        self._frames = [Queue.Declare(queue=self.name, arguments=arguments, **self.lifetime)]
        self.spare = self._declare_route()
        cluster.advance(0.2)
        self.reader, self.successor = Reader(victim, *self._frames), None
        modes = {"confirms": [Confirm.Select()], "transaction": [Tx.Select()]}
        self.publisher = Client(self._node, *modes.get(self.mode, []))
        self.count, self.count_max = 0, BACKLOG_COUNT

    def __str__(self):
        declare, load = self._frames[0], "heavy" if self.is_heavy else "light"
        return f"{self.name} {self.lifetime} {declare.arguments} {self.route}, {load} {self.mode}"

    def _declare_route(self):
        """Declare the exchanges, and return the reader of a healthy queue beside them."""
        name, spare = self.name, f"{self.name}.spare"
        frames, source = [Queue.Declare(queue=spare)], name
        if self.route == "dead letters":
            expiry = {"x-message-ttl": 0, "x-dead-letter-routing-key": name}
            expiry["x-dead-letter-exchange"] = ""
            frames.append(Queue.Declare(queue=f"{name}.source", arguments=expiry))
        elif self.route != "queue":
            kind, arguments = EXCHANGES[self.route]
            if self.route == "alternate":
                source, arguments = spare, {"alternate-exchange": spare}
                frames.append(Exchange.Declare(exchange=spare, exchange_type="fanout"))
            frames.append(Exchange.Declare(exchange=name, exchange_type=kind, arguments=arguments))
            frames.append(Queue.Bind(queue=spare, exchange=source, routing_key="1"))
            key = "#" if self.route == "alternate" else "1"
            self._frames.append(Queue.Bind(queue=name, exchange=name, routing_key=key))
        return Reader(self._node, *frames)

    def begin_silence(self):
        self.count_max += (HEAVY if self.is_heavy else LIGHT)[0]
        if self.is_heavy and not self.is_indirect:
            self.count_max += EXCESS_COUNT

    def step(self):
        is_committing = self.mode == "transaction" and len(self.commits()) < self.count
        if self.count == self.count_max or is_committing or self.publisher.is_closed():
            return
        self.count += 1
        size = (HEAVY if self.is_heavy and self.count > BACKLOG_COUNT else LIGHT)[1]
        headers = {"group": "g", "x-delay": 100} if self.route == "delayed" else {"group": "g"}
        address = {"exchange": self.name, "key": str(self.count)}
        if self.route not in EXCHANGES:
            address = {"key": self.name + ".source" * self.is_indirect}
        self.publisher.channel.publish(
            (b"%8d" % self.count).ljust(size),
            properties=Basic.Properties(delivery_mode=2, headers=headers),
            mandatory=self.is_mandatory,
            **address,
        )
        if self.mode == "transaction":
            self.publisher.channel.send(Tx.Commit())
        elif self.mode == "hangs up" and self.count == self.count_max > BACKLOG_COUNT:
            self.publisher.peer.send(0, Connection.Close(200, "", 0, 0))

    def commits(self):
        return self.publisher.got(Tx.CommitOk)

    def spare_count(self):
        queue = self._node.broker.vhosts[VHOST].queues[f"{self.name}.spare"]
        return queue.unclaimed_count() + queue.unacked_count

    def declare_again(self):
        self.successor = Reader(self._node, *self._frames)

    def readers(self):
        return [each for each in (self.reader, self.spare, self.successor) if each is not None]

    def is_subscription(self):
        return bool(self.lifetime) and "durable" not in self.lifetime

    def received(self):
        """Return the numbers that have reached the queue, or one that may take its place."""
        is_shared = self.route in ("hash", "alternate")
        readers = [each for each in self.readers() if is_shared or each is not self.spare]
        return [number for each in readers for number in _numbers(each)]


class Run(runs.Run):
    def __init__(self, seed):
        super().__init__(seed, ("abc", "abcd")[seed % 2])
        cluster, random = self.cluster, self.random
        self.faults, self.victim = Faults(self), random.choice(cluster.up())
        small_memory(cluster)
        self.has_spool = seed % 3 != 0
        for node in cluster.up():
            node.spool_is_full = not self.has_spool
            limits = node.broker.config.limits
            limits = replace(limits, publish_buffer_bytes_max=random.choice((1 << 20, 1 << 25)))
            node.broker.config = replace(node.broker.config, limits=limits)
        self.flows = [Flow(cluster, random, self.victim, n) for n in range(FLOW_COUNT)]
        cluster.advance(0.5)
        self.feeds = self.flows
        self.step_through(self.faults.wait_for(self.has_published, 30.0), self.faults.wait(2.0))
        self.step_through(self.faults.wait(1.0))

    def has_published(self):
        return all(each.count == each.count_max for each in self.flows)

    def flood(self, seconds):
        """Publish during a silence. A commit in its first 3 seconds may fail, as documented."""
        yield from self.faults.wait(self.random.choice((0.0, 4.5)))
        for flow in self.flows:
            if flow.mode != "transaction":
                flow.begin_silence()
        yield from self.faults.wait(4.5)
        for flow in self.flows:
            if flow.mode == "transaction":
                flow.begin_silence()
        yield from self.faults.wait(seconds - 9.0)
        for flow in self.flows:
            if flow.is_heavy and not self.has_spool:
                continue
            if flow.mode == "confirms" and flow.is_subscription():
                confirmed = flow.publisher.answers()[Basic.Ack]
                assert len(confirmed) >= flow.count - 1, f"{flow}: its publisher is stalled"
            if flow.mode != "transaction" and flow.route in ("fanout", "headers"):
                count = flow.spare_count()
                assert count >= flow.count - 1, f"{flow}: its sibling has only {count} messages"

    def read_all(self):
        readers = [each for flow in self.flows for each in flow.readers()]
        readers = [each for each in readers if each.node.name not in self.cluster.hung]
        self.step_through(self.faults.wait_for(self.has_published, 30.0))
        idle_count = 0
        while idle_count < 4:
            # A simulated disk can take seconds for the reads of one large message.
            is_reading = any(each.node.broker.memory.reads for each in readers)
            with paused(self.cluster):
                has_read = sum(each.read() for each in readers)
            idle_count = 0 if has_read or is_reading else idle_count + 1
            self.step_through(self.faults.wait(0.5))
        return sum(each.count for each in self.flows)


def play_return(seed):
    """A node is paused or cut off, and is back before the deadline."""
    run = Run(seed)
    faults, seconds = run.faults, run.random.choice((14.0, TIMEOUT_S - 5.0))
    if run.random.random() < 0.5:
        silence = faults.hang(run.victim, seconds)
    else:
        silence = faults.cut(run.victim, run.cluster.nodes.values(), seconds)
    run.step_through(silence, run.flood(seconds - 1.0))
    run.step_through(faults.recovery())
    count = run.read_all()
    for flow in run.flows:
        for client in (flow.publisher, *flow.readers()):
            harm = client.got(HARM)
            assert not harm, f"{flow}: {harm[0].name} {getattr(harm[0], 'reply_text', '')}"
        lost = set(range(1, flow.count + 1)) - set(flow.received())
        assert not lost, f"{flow} lost {sorted(lost)}"
        numbers = _numbers(flow.reader)
        assert flow.is_indirect or numbers == sorted(set(numbers)), f"{flow}: order {numbers}"
        if flow.mode == "confirms":
            assert len(flow.publisher.answers()[Basic.Ack]) == flow.count, f"{flow}: no confirm"
    return count


def play_death(seed):
    """A machine dies, and some of its clients declare their queues again."""
    run = Run(seed)
    cluster = run.cluster
    cluster.hung.add(run.victim.name)
    run.step_through(run.flood(14.0))
    for flow in run.flows:
        if flow.is_indirect:
            # Nothing holds these back between a queue's deletion and its new binding.
            flow.count_max = flow.count
    run.step_through(run.faults.wait(1.0))
    with paused(cluster):
        for flow in run.flows:
            if "durable" not in flow.lifetime and run.random.random() < 0.5:
                flow.declare_again()
    run.step_through(run.faults.wait(DEADLINE_S - 5.0))
    count = run.read_all()
    for flow in run.flows:
        _check_accounted(flow, cluster)
    run.faults.kill(run.victim)
    cluster.begin(run.victim)
    run.step_through(run.faults.recovery())
    return count


def _check_accounted(flow, cluster):
    publisher, received = flow.publisher, flow.received()
    told = publisher.answers()[Basic.Nack] | set(_numbers(publisher))
    if flow.mode == "transaction":
        told |= set(range(len(flow.commits()) + 1, flow.count + 1))
    if flow.mode == "confirms":
        assert sum(map(len, publisher.answers().values())) == flow.count, f"{flow}: no answer"
    assert len(received) == len(set(received)), f"{flow} repeated some of {received}"
    if flow.route in ("fanout", "headers"):
        numbers = _numbers(flow.spare)
        assert numbers == sorted(set(numbers)), f"{flow}: its sibling got {numbers}"
    if flow.successor is not None and not flow.is_indirect:
        numbers = _numbers(flow.successor)
        assert numbers == sorted(numbers), f"{flow}: order {numbers}"
    missing = set(range(BACKLOG_COUNT + 1, flow.count + 1)) - set(received) - told
    if flow.is_indirect and "durable" in flow.lifetime:
        # They stay in their source until the node is back.
        missing.clear()
    has_heir = flow.route in ("hash", "alternate") or flow.successor is not None
    if has_heir and "durable" not in flow.lifetime:
        assert not missing, f"{flow} lost {sorted(missing)}"
    listed = [
        series
        for node in cluster.up()
        for drops in node.broker.context.ledger.all_drops()
        for series in drops.current()
        if series.vhost == VHOST and series.reason.name in LOSS_KINDS
    ]
    is_listed = any(each.name.startswith(flow.name) or each.detail == flow.name for each in listed)
    assert is_listed or not missing, f"{flow} lost {sorted(missing)} without a finding"
