"""The routes of a run, and the fate of each message that was published to them."""

from collections import Counter


class Target:
    """Queues, as (site, name), of which one must receive each confirmed message of a route."""

    def __init__(self, *queues, is_exact):
        self.queues = queues
        # Whether a message may enter these queues only once.
        self.is_exact = is_exact


class Route:
    """A way through the links. Clients publish to its entries, which are (site, exchange, key)."""

    def __init__(self, description, entries, targets):
        self.description, self.entries, self.targets = description, entries, targets


class Ledger:
    """The publishes, confirms and deliveries of a run."""

    def __init__(self):
        self.published = {}
        self.confirmed = set()
        self.dead_letters = set()
        self._arrived = set()
        self._copies = Counter()

    def new_body(self, route):
        body = b"%d" % len(self.published)
        self.published[body] = route
        return body

    def record(self, queue, body, *, is_repeat=False):
        """Record a delivery from a target's queue. A repeat may be a redelivery of a known copy."""
        route = self.published[body]
        target = next((each for each in route.targets if queue in each.queues), None)
        assert target is not None, f"{route.description}: {body} has strayed to {queue}"
        self._arrived.add((target, body))
        self._copies[target, body] += not is_repeat
        is_doubled = target.is_exact and self._copies[target, body] > 1
        assert not is_doubled, f"{route.description}: {body} arrived twice in {queue}"

    def missing(self):
        """Return the confirmed messages that have neither reached all their targets nor died."""
        return [
            body
            for body in sorted(self.confirmed - self.dead_letters, key=int)
            if any((each, body) not in self._arrived for each in self.published[body].targets)
        ]
