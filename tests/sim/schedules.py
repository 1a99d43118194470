"""Workers process scheduled messages, and schedule more, while nodes fail.

No message may arrive before its time or be lost, and the last leader must count those that remain.
"""

from datetime import UTC, datetime

from pamqp.commands import Basic

from tests.sim.parts import Part
from tests.sim.transactions import Caller
from tests.support.peer import Message
from tests.support.transports import WALL_AT_ZERO

COUNT = 80
QUORUM = {"x-queue-type": "quorum"}
# These would drop most messages that become due, but spare Celery's tasks.
LIMITS = {"x-max-length": 20, "x-message-ttl": 500}
COMPANIONS = (LIMITS, {}, {"x-group-header": "customer"}, {"x-strict-priorities": True})
SOON_S = 15.0
NEVER_S = 1e6
# The nodes agree on the time only this well.
TOLERANCE_S = 0.06


class Worker(Caller):
    """A slow consumer, so that scheduled messages also wait behind ready ones."""

    @property
    def opening(self):
        name = self.part.name
        return Basic.Qos(prefetch_count=2), Basic.Consume(queue=name, consumer_tag=name)

    def connect(self):
        super().connect()
        self.taken = []

    def hear(self, item):
        if isinstance(item, Message):
            self.part.delivered(item.body, item.redelivered)
            self.taken.append(item)
        elif isinstance(item, Basic.Cancel):
            self.close()

    def act(self, channel):
        chance = self.random.random()
        if chance < 0.03:
            self.part.publish(channel, self.random.uniform(0, SOON_S))
        elif chance < 0.1 and self.taken:
            channel.ack(self.taken.pop().tag)


class Schedules(Part):
    """A replicated queue with a schedule header, and its workers."""

    name = "scheduled work"
    arguments, companions = QUORUM | {"x-schedule-header": "eta"}, COMPANIONS

    def __init__(self, run):
        super().__init__(run)
        self.due_at, self.arrived, self.unmarked = {}, set(), set()

    def declare(self, channel):
        arguments = self.arguments | self.random.choice(self.companions)
        self.has_tasks = "x-max-length" in arguments
        earliest_s = 1.0 if self.has_tasks else 0.0
        channel.declare_queue(self.name, durable=True, arguments=arguments)
        channel.cancel(channel.consume(self.name))
        channel.confirm()
        for _ in range(COUNT):
            soon_s = self.random.uniform(earliest_s, SOON_S)
            self.publish(channel, self.random.choice((earliest_s, soon_s, NEVER_S)))
        channel.expect_confirms(COUNT)

    def publish(self, channel, delay_s):
        body = b"%d" % len(self.due_at)
        self.due_at[body] = self.cluster.now + delay_s
        headers = self.header_for(WALL_AT_ZERO + self.due_at[body])
        headers["customer"] = self.random.randrange(9)
        headers |= {"task": "t", "lang": "py"} if self.has_tasks else {}
        priority = self.random.randrange(3)
        properties = Basic.Properties(delivery_mode=2, headers=headers, priority=priority)
        channel.publish(body, key=self.name, properties=properties)

    def header_for(self, unix_s):
        return {"eta": datetime.fromtimestamp(unix_s, UTC).isoformat()}

    def delivered(self, body, is_marked=True):
        assert is_marked or body not in self.unmarked, f"{body} is repeated without a mark"
        if not is_marked:
            self.unmarked.add(body)
        early_s = self.due_at[body] - self.cluster.now
        assert early_s <= TOLERANCE_S, f"{body} has arrived {early_s:.3f} s early"
        self.arrived.add(body)

    def clients(self):
        return [Worker(self) for _ in range(2)]

    def check_limits(self, channel):
        """Check that ordinary messages expire behind due tasks."""

        def ready_count():
            return channel.declare_queue(self.name, passive=True).message_count

        self.publish(channel, 1.0)
        self.cluster.advance(1.5)
        tasks = ready_count()
        channel.publish(b"ordinary", key=self.name)
        self.cluster.advance(2.0)
        assert ready_count() <= tasks, "tasks shield expired messages"

    def check(self, channel):
        if any(part.loses for part in self.run.parts):
            return
        self.cluster.advance(SOON_S + 1.0)
        distant = {body for body, at in self.due_at.items() if at > self.cluster.now}
        queues = [node.node.broker.vhosts["/"].queues[self.name] for node in self.cluster.up()]
        counts = [queue.scheduled_count() for queue in queues if queue.is_served()]
        assert counts == [len(distant)], f"{counts} are scheduled, not {len(distant)}"
        if self.has_tasks:
            self.check_limits(channel)
        for body in channel.get_bodies(self.name):
            self.delivered(body)
        lost = {b"%d" % number for number in range(COUNT)} - self.arrived - distant
        assert not lost, f"never delivered: {sorted(lost)}"


class DeliveryTimes(Schedules):
    """The same with `x-opt-delivery-time`, for which the queue has no option."""

    name = "timed work"
    arguments, companions = QUORUM, COMPANIONS[1:]

    def header_for(self, unix_s):
        return {"x-opt-delivery-time": round(unix_s * 1000)}
