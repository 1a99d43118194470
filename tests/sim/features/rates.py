"""An operator who limits the rate of the first queue, and checks that no failure lifts it."""

from typing import NamedTuple

from amqbroker.management.policies import set_policy
from amqbroker.management.queue_settings import change_queue
from amqbroker.sessions.remote.remote_sessions import term_of
from tests.sim.features.operator import Operator
from tests.support.peer import Peer

# Rates in messages per minute, with their burst sizes.
LIMITS = ((30, 4), (60, 1), (240, 1), (240, 3), (900, 2))
# The broker makes up for timers that are up to this late.
LATENESS_MAX_S = 0.05
SLOWEST_INTERVAL_S = 4.0


class Limit(NamedTuple):
    """The limit of a whole queue, or of each group. `prefix` begins the names of its options."""

    prefix: str
    per_minute: int
    burst: int


class RateOperator(Operator):
    """Limits the first queue's rate by policy, and keeps halving and restoring it by argument."""

    def __init__(self, run):
        super().__init__(run)
        self.queue = queue = run.work_queues[0]
        prefixes = self.random.choice(([""], ["group-"], ["", "group-"]))
        self.limits = [
            Limit(prefix, *self.random.choice(LIMITS))
            for prefix in (prefixes if queue.group_limit else [""])
        ]
        policy = dict(queue.policy)
        for limit in self.limits:
            policy[f"{limit.prefix}delivery-rate"] = f"{limit.per_minute}/m"
            policy[f"{limit.prefix}delivery-burst"] = limit.burst
        self._set_policy(policy)
        self.actions += [self.change_rate] * 3
        # The (process, term) of each leader. After a failover, a leader may have full buckets.
        self.leaders = set()
        # For each delivery: its group, and a time before which the leader cannot have sent it.
        self.deliveries = []
        run.ledger.delivery_checks.append(self.delivered)

    def _set_policy(self, definition):
        name = self.queue.name
        # A policy cannot be empty.
        definition = definition or {"replication": "sync"}
        set_policy(self.cluster.administered, "/", name, f"^{name}$", definition)
        self.cluster.advance(0.5)

    def change_rate(self, _queue):
        limit = self.random.choice(self.limits)
        rate = self.random.choice((None, f"{limit.per_minute // 2}/m"))
        arguments = {f"x-{limit.prefix}delivery-rate": rate}
        self.begin(self.controller(), "change_queue", self.queue, arguments=arguments)

    def step(self):
        self._watch_leaders()
        super().step()

    def _watch_leaders(self):
        for node in self.cluster.up():
            queue = node.node.broker.vhosts["/"].queues[self.queue.name]
            if queue.is_served():
                self.leaders.add((node.node, term_of(queue)))

    def delivered(self, queue, record):
        if queue is self.queue and self.limits:
            self._watch_leaders()
            self.deliveries.append((record.group, record.created_at))
            for limit in self.limits:
                self._check_newest(limit)

    def _check_newest(self, limit):
        """Check each period that ends with the newest delivery."""
        group, now = self.deliveries[-1][0], self.cluster.now
        starts = [since for each, since in self.deliveries if each == group or not limit.prefix]
        for count, since in enumerate(sorted(starts, reverse=True), 1):
            tokens = limit.burst + LATENESS_MAX_S * limit.per_minute / 60
            allowed = tokens * len(self.leaders) + (now - since) * limit.per_minute / 60
            assert count <= allowed, (
                f"{self.queue} made {count} deliveries in {now - since:.2f} s "
                f"from {len(self.leaders)} leaders, despite {limit}"
            )

    def resume_all(self):
        """Check that the limits still let messages pass, and remove them."""
        super().resume_all()
        self._check_progress()
        arguments = {f"x-{limit.prefix}delivery-rate": None for limit in self.limits}
        self.limits = []
        change_queue(self.cluster.administered, "/", self.queue.name, arguments)
        self._set_policy(self.queue.policy)

    def _check_progress(self):
        """Check that a consumer that waits for tokens is served without any other event."""
        peer = Peer(self.random.choice(self.cluster.up()).transport())
        peer.handshake()
        channel = peer.open_channel()
        tag = channel.consume(self.queue.name, no_ack=True)
        counts = []
        for seconds in (0.0, SLOWEST_INTERVAL_S + 0.25):
            self.cluster.advance(seconds)
            counts.append(self._receive(channel))
        leader = self.run.leader_of(self.queue).node.broker.vhosts["/"].queues[self.queue.name]
        assert counts[1] > 0 or leader.ready_count() == 0, f"{self.queue} has stopped delivering"
        channel.cancel(tag)
        self._receive(channel)
        peer.close()

    def _receive(self, channel):
        messages = channel.peer.waiting()
        for _ in messages:
            self.run.ledger.found(self.queue, channel.expect_delivery())
        return len(messages)
