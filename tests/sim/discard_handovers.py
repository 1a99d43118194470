"""Leaders change constantly while messages are rejected, expire and overflow, and nothing fails.

Every message must be acknowledged or dead-lettered, and only once. Some seeds give the queues
message groups and rate limits, and each adds a queue of jobs (jobs.py).
"""

from collections import Counter
from functools import partial

from amqbroker.management.policies import set_policy
from amqbroker.management.queue_settings import change_queue
from tests.sim import jobs, messages
from tests.sim.parts import Part, drain
from tests.support.cluster.access import channel
from tests.support.cluster.replicas import QUORUM

TARGET = "dead"
ROUTE = {"dead-letter-exchange": "amq.fanout"}
# With these rules, dead letters also have targets that are full.
WAITING = {"message-ttl": 100, "dead-letter-strategy": "at-least-once"}
FULL_TARGETS = ("full0", "full1")
REFUSING = {"max-length": 3, "overflow": "reject-publish-dlx", "ha-mode": "all"}
DROPPING = {"max-length": 2}
RULES = (
    {"message-ttl": 100},
    DROPPING,
    REFUSING,
    {},
    WAITING,
)
RATE = {"x-delivery-rate": "30/s", "x-delivery-burst": 3}
GROUP_RATE = {"x-group-delivery-rate": "10/s"}
GROUPS = jobs.GROUPS | {"x-group-limit": 2}
FEATURES = ({}, GROUPS, RATE, GROUPS | GROUP_RATE | RATE)
JOBS = (
    jobs.InstantJobs,
    jobs.LeasedJobs,
    jobs.InstantJobs,
    *[partial(jobs.RetriedJobs, arguments=each) for each in jobs.FEATURES],
)


class SteadyDiscards(Part):
    """Dead-letters from the run's queues to a queue without consumers."""

    def __init__(self, run, rules):
        super().__init__(run)
        self.rules = rules

    def declare(self, channel):
        channel.declare_queue(TARGET, durable=True, arguments=QUORUM)
        channel.bind(TARGET, "amq.fanout")
        for name in FULL_TARGETS if self.rules is WAITING else ():
            limit = {"x-max-length": 5, "x-overflow": "reject-publish"}
            channel.declare_queue(name, durable=True, arguments=QUORUM | limit)
            channel.bind(name, "amq.fanout")
        set_policy(self.cluster.administered, "/", "discards", "^q", ROUTE | self.rules)

    def healed(self):
        # The final checks empty the queues with basic.get.
        no_limits = {key: None for key in RATE | GROUP_RATE if key in self.run.arguments}
        for name in messages.QUEUES if no_limits else ():
            change_queue(self.cluster.administered, "/", name, no_limits)
        self.cluster.advance(1.0)
        reader = channel(self.cluster, "a")
        for name in FULL_TARGETS:
            reader.delete_queue(name)
        self.cluster.advance(5.0)
        found = drain(reader, TARGET)
        marked = [each.body for each in found if each.redelivered]
        assert not marked, f"dead letters are marked, but new: {marked}"
        letters = [each.body for each in found]
        reader.peer.close()
        self.cluster.advance(2.0)
        outcomes = Counter([*letters, *self.run.acked])
        repeated = sorted(body for body, count in outcomes.items() if count > 1)
        assert not repeated, f"dead-lettered twice, or also acknowledged: {repeated}"
        if self.run.appetite == 0:
            waiting = len(self.run.confirmed - self.run.arrived)
            limit = len(messages.QUEUES) * self.rules["max-length"]
            assert waiting <= limit, f"full queues accepted {waiting} messages"
        # The run checks that every other message is still in its queue, even if it was nacked.
        self.run.confirmed.update(self.run.published)
        self.run.acked.update(letters)


class Run(messages.Run):
    """A run whose queues have these rules, and the features that the seed selects."""

    def __init__(self, seed, rules):
        if rules is REFUSING:
            # Quorum queues lack `reject-publish-dlx`.
            self.queue_type = "classic"
        # A queue with groups does not drop its oldest messages.
        features = ({}, RATE) if rules is DROPPING else FEATURES
        self.arguments = features[seed // len(RULES) % len(features)]
        parts = [partial(SteadyDiscards, rules=rules), JOBS[seed % len(JOBS)]]
        super().__init__(seed, parts=parts)


def play(seed):
    """Play a whole run, and return the number of messages."""
    rules = RULES[seed % len(RULES)]
    run = Run(seed, rules)
    if rules is REFUSING and seed % 2 == 0:
        # Consumers settle nothing, so the queues stay full.
        run.appetite = 0
    for client in run.clients[: seed % 3]:
        client.uses_confirms = False
    run.is_calm = run.has_graves = True
    run.cluster.speed = lambda what: 0.7
    run.faults = [run.drain, run.rebalance, run.lead_again, run.stall_link]
    run.weights = [1, 2, 1, 1]
    run.play(is_exact=True, steps=800)
    return len(run.confirmed)
