"""Search for an order of events that explains what the node did in one step.

One step can set off several events: deliveries, expiry, length limits, and the arrival of dead
letters. Their order depends on turn boundaries and disk reads, and is unspecified. It can change
the result, though. For example, a full queue with priorities may keep different messages depending
on whether three dead letters arrive together or one at a time.

The model first tries its default order. If the result differs from the node's, it rolls back and
tries other orders. Each event keeps its preconditions in every order, and the final state must
match exactly.
"""

from random import Random

ORDERS_MAX = 300
CLUSTER_ORDERS_MAX = 3000


class Order:
    """One reproducible way to order concurrent events. Number 0 is the default order."""

    def __init__(self, number):
        self._random = Random(number) if number else None
        self.follows_hints = number % 2 == 0  # where the result suggests an order
        # Orders range from fixed priorities, which form batches, to a new choice for each event.
        self._change = self._random.choice([0, 0.1, 0.3, 1]) if number else 0

    def arrange(self, items):
        """Return the items in this order."""
        items = list(items)
        return self._random.sample(items, len(items)) if self._random else items

    def deviates(self):
        """Return whether to depart from the default order where two orders are valid."""
        return bool(self._random) and self._random.random() < 0.5

    def exhaust(self, events):
        """Call the functions in `events` until none of them reports progress."""
        events = self.arrange(events)
        while any(event() for event in events):
            if self._change and self._random.random() < self._change:
                events = self.arrange(events)


def in_some_order(attempt, objects, unexplained=lambda: 0, *, is_cluster=False):
    """Call `attempt` with one `Order` after another, until it raises no AssertionError.

    `objects` are rolled back after each failure. If all orders fail, raise the first of the
    errors after which the fewest events were `unexplained`.
    """
    saved = [(each, _copy(vars(each))) for each in objects]
    errors = []
    for number in range(CLUSTER_ORDERS_MAX if is_cluster else ORDERS_MAX):
        try:
            return attempt(Order(number))
        except AssertionError as error:
            errors.append((unexplained(), number, error))
        for each, attributes in saved:
            vars(each).update(_copy(attributes))
    raise min(errors)[-1]


def _copy(attributes):
    return {k: v.copy() if type(v) in (list, dict) else v for k, v in attributes.items()}
