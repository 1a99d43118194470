"""Deliberate defects of jitter and priorities, which the model and the simulation must detect."""

from amqbroker.queues import priorities
from amqbroker.queues.rules.backoff import Backoff


def _jitter_lengthens(patch):
    """Jitter is added to a delay, which can then exceed the maximum."""
    varied = Backoff.with_jitter
    patch(Backoff, "with_jitter", lambda self, ms, *more: ms + varied(self, ms, *more))


def _jitter_undercuts(patch):
    """Jitter shortens the first delay too, which is then below the minimum."""
    varied = Backoff.with_jitter

    def with_jitter(self, ms, *more):
        return varied(self, ms, *more) - (self.longest_ms(ms) - ms)

    patch(Backoff, "with_jitter", with_jitter)


def _switch_overtakes(patch):
    """After priorities are switched, new messages ignore those that the queue already holds."""
    patch(priorities, "_last_used_phase", lambda queue, lowest: lowest)


def _one_priority(patch):
    """All messages get the default priority."""
    patch(priorities, "priority_of", lambda header, default: default)


BREAKS = {
    "jitter-lengthens": _jitter_lengthens,
    "jitter-undercuts": _jitter_undercuts,
    "switch-overtakes": _switch_overtakes,
    "one-priority": _one_priority,
}
