"""Publishes and dead letters that reach one of their queues per turn, while nodes fail.

A publish has four targets: two that keep it, one that is always full and sometimes bound, and one
that dead-letters it to three more.
"""

from pamqp.commands import Basic, Confirm, Queue

from tests.sim import messages, paced
from tests.sim.dead_letters import NO_ROOM, QUORUM, REST_S
from tests.sim.parts import Part, drain_bodies
from tests.sim.transactions import Caller
from tests.support.messages import PERSISTENT

EXCHANGE, DEAD_LETTER_EXCHANGE = "broadcast", "expired broadcasts"
FULL, EXPIRING = "full subscriber", "expiring subscriber"
SUBSCRIBERS = ("first subscriber", "last subscriber")
ARCHIVES = ("archive 1", "archive 2", "archive 3")
EXPIRES = {
    "x-message-ttl": 50,
    "x-dead-letter-exchange": DEAD_LETTER_EXCHANGE,
    "x-dead-letter-strategy": "at-least-once",
}


class Broadcaster(Caller):
    """Publishes with confirms, and asserts that each publish is answered at most once."""

    opening = (Confirm.Select(),)

    def connect(self):
        super().connect()
        self.unconfirmed, self.published = {}, []
        self.part.sequences.append(self.published)

    def hear(self, item):
        if not isinstance(item, Basic.Ack | Basic.Nack):
            return
        tag = item.delivery_tag
        assert item.multiple or tag in self.unconfirmed, f"{item.name} {tag} was not due"
        for each in [each for each in self.unconfirmed if each <= tag] if item.multiple else [tag]:
            body = self.unconfirmed.pop(each)
            if isinstance(item, Basic.Ack):
                self.part.confirmed.add(body)

    def act(self, channel):
        if self.random.random() < 0.01:
            change = self.random.choice((Queue.Bind, Queue.Unbind, Queue.Unbind))
            channel.send(change(queue=FULL, exchange=EXCHANGE))
        elif self.random.random() < 0.05:
            for _ in range(self.random.randint(1, 3)):
                body = b"%d" % sum(map(len, self.part.sequences))
                self.published.append(body)
                self.unconfirmed[len(self.published)] = body
                channel.publish(body, exchange=EXCHANGE, properties=PERSISTENT)


class FanOuts(Part):
    """Every confirmed message must be in all its queues, in the order of its channel."""

    def __init__(self, run):
        super().__init__(run)
        self.confirmed = set()
        # The bodies that each channel has published.
        self.sequences = []

    def declare(self, channel):
        for name in (*SUBSCRIBERS, *ARCHIVES):
            channel.declare_queue(name, durable=True, arguments=QUORUM)
        channel.declare_queue(FULL, durable=True, arguments=QUORUM | NO_ROOM)
        channel.declare_queue(EXPIRING, durable=True, arguments=QUORUM | EXPIRES)
        routes = {EXCHANGE: (*SUBSCRIBERS, EXPIRING), DEAD_LETTER_EXCHANGE: ARCHIVES}
        for exchange, names in routes.items():
            channel.declare_exchange(exchange, "fanout", durable=True)
            for name in names:
                channel.bind(name, exchange)

    def clients(self):
        return [Broadcaster(self), Broadcaster(self)]

    def healed(self):
        self.cluster.advance(REST_S)

    def check(self, channel):
        for name in (*SUBSCRIBERS, *ARCHIVES):
            found = dict.fromkeys(drain_bodies(channel, name))
            lost = self.confirmed - found.keys()
            assert not lost, f"{name} lacks the confirmed messages {sorted(lost)}"
            for sequence in self.sequences if name in SUBSCRIBERS else ():
                expected = [body for body in sequence if body in self.confirmed]
                order = [body for body in found if body in expected]
                assert order == expected, f"{name} has {order} instead of {expected}"


def play(seed):
    """Play one run, and return the number of confirmed broadcasts."""
    for is_gentle in (False, True):
        with paced.smallest_budgets():
            run = messages.Run(seed, parts=[FanOuts])
            if is_gentle:
                # The faults have prevented every confirm, so let some precede them.
                run.cluster.speed = lambda what: 0.8
                while not run.parts[0].confirmed:
                    run.step()
            run.play()
        if run.parts[0].confirmed:
            break
    return len(run.parts[0].confirmed)
