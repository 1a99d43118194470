"""The routes of a run, and the fate of each message that was published to them."""

from collections import Counter


class Target:
    """A set of (site, name) queues, one of which must receive each confirmed message of a route."""

    def __init__(self, *queues, is_exact, is_ordered=False):
        self.queues = queues
        # Whether a message may enter these queues only once.
        self.is_exact = is_exact
        # Whether the confirmed messages of one publisher's connection must first arrive in order.
        self.is_ordered = is_ordered


class Route:
    """A path through the links. Clients publish to its (site, exchange, key) entries."""

    def __init__(self, description, entries, targets, has_odd_messages=False):
        self.description, self.entries, self.targets = description, entries, targets
        # Whether some messages have a header name in Latin-1.
        self.has_odd_messages = has_odd_messages


class Ledger:
    """The publishes, confirms and deliveries of a run."""

    def __init__(self):
        self.published = {}
        self.confirmed = set()
        self.dead_letters = set()
        # The first arrivals, in order, as (target, body).
        self._arrived = {}
        self._publishers = {}
        self._copies = Counter()

    def new_body(self, route, publisher=None):
        body = b"%d" % len(self.published)
        self.published[body] = route
        self._publishers[body] = publisher
        return body

    def record(self, queue, body, *, is_repeat=False):
        """Record a delivery from a target's queue.

        With `is_repeat`, it is a redelivery, and does not count as a further copy.
        """
        route = self.published[body]
        target = next((each for each in route.targets if queue in each.queues), None)
        assert target is not None, f"{route.description}: {body} has strayed to {queue}"
        self._arrived.setdefault((target, body))
        self._copies[target, body] += not is_repeat
        is_doubled = target.is_exact and self._copies[target, body] > 1
        assert not is_doubled, f"{route.description}: {body} arrived twice in {queue}"

    def check_order(self):
        """Check that no confirmed message has overtaken an earlier one of its publisher."""
        latest = {}
        for target, body in self._arrived:
            publisher = self._publishers[body]
            if target.is_ordered and publisher is not None and body in self.confirmed:
                earlier = latest.get((target, publisher), -1)
                description = self.published[body].description
                assert earlier < int(body), f"{description}: {earlier} has overtaken {body}"
                latest[target, publisher] = int(body)

    def missing(self):
        """Return the confirmed messages that are missing from a target and not dead-lettered."""
        return [
            body
            for body in sorted(self.confirmed - self.dead_letters, key=int)
            if any((each, body) not in self._arrived for each in self.published[body].targets)
        ]
