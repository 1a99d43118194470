"""The check that queues share a channel's prefetch limit equally.

A queue is *stalled* on a channel if only that limit keeps it from delivering. While two queues stay
stalled on a channel, and deliver to no other, they must be served in about the same number of
steps.
"""

from itertools import permutations

# A queue may lose one more turn while it reads from disk.
LEAD_MAX = 2


class Shares:
    def __init__(self):
        self._leads = {}  # by channel and pair of queues: how much more often the first was served

    def check(self, model):
        """Count the deliveries of the step that has just ended."""
        before, self._leads = self._leads, {}
        for channel in model.channels:
            if model.pages and any(c.no_ack and c.queue.next() for c in channel.consumers.values()):
                continue  # see "Credit in flight" in differences.py
            served = {queue for each, queue in model.served if each is channel}
            elsewhere = {queue for each, queue in model.served if each is not channel}
            stalled = [queue for queue in _stalled(channel) if queue not in elsewhere]
            for first, second in permutations(stalled, 2):
                key = channel, first, second
                lead = before[key] + (first in served) - (second in served) if key in before else 0
                assert lead <= LEAD_MAX + model.pages, (
                    f"unequal shares: {channel} prefers {first.name}"
                )
                self._leads[key] = lead


def _stalled(channel):
    return dict.fromkeys(
        each.queue
        for each in channel.consumers.values()
        if each.own_room() and each in each.queue.eligible() and each.queue.next()
    )
