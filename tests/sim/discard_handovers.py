"""Leaders change constantly while messages are rejected, expire and overflow, and nothing fails.

Every message must be acknowledged or dead-lettered, and only once.
"""

from collections import Counter

from amqbroker.management.policies import set_policy
from tests.sim import messages
from tests.sim.parts import Part
from tests.support.cluster.access import channel

TARGET = "dead"
ROUTE = {"dead-letter-exchange": "", "dead-letter-routing-key": TARGET}
RULES = ({}, {"message-ttl": 100}, {"max-length": 2}, {"message-ttl": 300, "max-length": 5})


class SteadyDiscards(Part):
    """Dead-letters from the run's queues to a queue without consumers."""

    def declare(self, channel):
        channel.declare_queue(TARGET, durable=True, arguments={"x-queue-type": "quorum"})
        rules = ROUTE | self.random.choice(RULES)
        set_policy(self.cluster.administered, "/", "discards", "^q", rules)

    def healed(self):
        reader = channel(self.cluster, "a")
        letters = reader.get_bodies(TARGET)
        reader.peer.close()
        self.cluster.advance(2.0)
        outcomes = Counter([*letters, *self.run.acked])
        repeated = sorted(body for body, count in outcomes.items() if count > 1)
        assert not repeated, f"dead-lettered twice, or also acknowledged: {repeated}"
        # The run checks that every other message is still in its queue.
        self.run.acked.update(letters)


def play(seed):
    """Play a whole run, and return the number of confirmed messages."""
    run = messages.Run(seed, parts=[SteadyDiscards])
    run.is_calm = run.has_graves = True
    run.cluster.speed = lambda what: 0.7
    run.faults, run.weights = [run.drain, run.rebalance, run.lead_again], [1, 2, 1]
    run.play(is_exact=True, steps=800)
    return len(run.confirmed)
