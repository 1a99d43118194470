"""The scenarios with shovels."""

from functools import partial

from amqbroker.management.parameters import set_paused
from tests.sim.features.queues import DEAD, DrawnQueue
from tests.sim.sites.clients import Worker
from tests.sim.sites.ledger import Route, Target
from tests.sim.sites.scenario import Scenario

QUEUE_OPTIONS = (
    *("deduplication", "groups", "retries", "dead letters", "delivery limit", "ttl"),
    *("length limit", "single consumer"),
)
STREAM = {"x-queue-type": "stream"}


class _WithShovels(Scenario):
    def __init__(self, run):
        super().__init__(run)
        for site in self.sites.both:
            site.declare(DrawnQueue(self.random, DEAD, "quorum", []))

    def check_attempts(self):
        """Check that no message has used up its delivery attempts and been dead-lettered."""
        dead = sorted(self.run.ledger.dead_letters)
        routes = {self.run.ledger.published[body].description for body in dead}
        assert not dead, f"{', '.join(sorted(routes))}: {dead} lost a delivery attempt"

    def add_shovel(self, name, source, destination, runs_on, keys):
        """Add a shovel between two queues with the same name."""
        value = {
            "src-uri": "amqp://" if runs_on is source else source.uris,
            "dest-uri": "amqp://" if runs_on is destination else destination.uris,
            "src-queue": name,
            "dest-queue": name,
        }
        self.add_link(runs_on, "shovel", name, value | keys)


class Shovels(_WithShovels):
    """Shovels in both directions, between queues with random options and streams."""

    def __init__(self, run):
        super().__init__(run)
        for number in range(3):
            self._add_route(f"route-{number}", self.sites.both[number % 2])

    def _add_route(self, name, source):
        destination, runs_on = self.sites.other(source), self.random.choice(self.sites.both)
        has_ids = self.random.random() < 0.75
        first, second = (
            self._declare(source, name, has_ids),
            self._declare(destination, name, has_ids),
        )
        keys = {}
        if first.replication == "stream":
            keys["src-consumer-args"] = {"x-stream-offset": "first"}
            if self.random.random() < 0.5:
                keys["src-consumer-args"]["x-stream-consumer-name"] = name
        self.add_shovel(name, source, destination, runs_on, keys)
        has_worker = second.replication != "stream" and self.random.random() < 0.4
        if has_worker:
            self.clients.append(Worker(self.run, destination, name))
        description = f"shovel on {runs_on} from {source} {first} to {second}"
        # A worker's failures and the limits of message groups change the order by themselves.
        is_ordered = not (has_worker or "groups" in [*first.options, *second.options])
        target = Target((destination, name), is_exact=has_ids, is_ordered=is_ordered)
        self.routes.append(Route(description, [(source, "", name)], [target]))

    def _declare(self, site, name, has_ids):
        if self.random.random() < 0.2:
            queue = self.draw_queue(name, has_ids, ["deduplication"])
            queue.replication = "stream"
            queue.arguments |= STREAM
            queue.policy = {key: item for key, item in queue.policy.items() if key[:3] != "ha-"}
        else:
            queue = self.draw_queue(name, has_ids, QUEUE_OPTIONS)
        site.declare(queue)
        return queue


class FailingDestinations(_WithShovels):
    """Shovels from east to west whose sources dead-letter a message as soon as it is requeued.

    Only the destinations fail: `full` has a length limit, `deleted` is deleted again and again, and
    `missing` is declared only after the faults.
    """

    rounds = 3
    faults_at_once = 1

    def __init__(self, run):
        super().__init__(run)
        east, west = self.sites.both
        self._runs_on = self.random.choice((east, east, west))
        limit = {"x-delivery-limit": 0, "x-dead-letter-exchange": ""}
        for name in ("full", "deleted", "missing"):
            queue = DrawnQueue(self.random, name, "quorum", [])
            queue.arguments |= limit | {"x-dead-letter-routing-key": DEAD, "x-link-ids": True}
            east.declare(queue)
            # A deleted queue forgets its link ids.
            target = Target((west, name), is_exact=name != "deleted")
            description = f"shovel on {self._runs_on} to the {name} queue"
            self.routes.append(Route(description, [(east, "", name)], [target]))
        full = self.draw_queue("full", True)
        full.arguments |= {"x-max-length": 3, "x-overflow": "reject-publish"}
        west.declare(full)
        self.clients.append(Worker(run, west, "full"))
        self._arguments = {"x-queue-type": "quorum", "x-link-ids": True}
        west.channel().declare_queue("deleted", durable=True, arguments=self._arguments)
        self.add_shovel("full", east, west, self._runs_on, {})
        self.add_shovel("deleted", east, west, self._runs_on, {"dest-queue-args": self._arguments})
        self.add_shovel("missing", east, west, east, {"dest-predeclared": True})

    def faults(self):
        faults = [self._delete, self._delete, partial(self._alarm, self.sites.west)]
        if self._runs_on is self.sites.west:
            return faults
        return [*faults * 3, *self.wire_faults() * 2, *self.node_faults(self.sites.west)]

    def _delete(self):
        """Drain and delete a destination queue in one step, so that the deletion loses nothing."""
        west = self.sites.west
        west.is_busy, west.is_well = False, True
        channel = west.channel()
        if channel.queue_exists("deleted"):
            self.run.drain(channel, west, "deleted")
            assert channel.delete_queue("deleted") == 0
        channel.peer.close()
        west.is_busy, west.is_well = True, False
        yield from self.sites.wait(1.0)

    def _alarm(self, site):
        """Raise a memory alarm, which blocks all publishers of the site."""
        node = self.random.choice(site.up())
        node.measured(memory_is_low=True)
        yield from self.sites.wait(0.5, 3.0)
        node.measured()

    def after_faults(self):
        consumers = self.sites.east.channel().declare_queue("missing", passive=True).consumer_count
        assert consumers == 0, "a shovel consumes although its destination does not exist"
        self.sites.west.channel().declare_queue("missing", durable=True, arguments=self._arguments)

    def check(self):
        self.check_attempts()


class FailingSources(_WithShovels):
    """Shovels from east to west, whose source queues count every delivery attempt.

    Messages have non-UTF-8 header names. The network and the nodes of east fail, and the shovels
    are paused at times. The destination queues are always full, and their workers check the order.
    """

    def __init__(self, run):
        super().__init__(run)
        east, west = self.sites.both
        limit = {"x-delivery-limit": 0, "x-dead-letter-exchange": ""}
        backoff = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 1000}
        options = {"limited": limit | {"x-dead-letter-routing-key": DEAD}, "retrying": backoff}
        self._shovels = [(self.random.choice(self.sites.both), name) for name in options]
        for runs_on, name in self._shovels:
            source = DrawnQueue(self.random, name, "quorum", [])
            source.arguments |= options[name] | {"x-link-ids": True}
            east.declare(source)
            full = self.draw_queue(name, True)
            full.arguments |= {"x-max-length": 2, "x-overflow": "reject-publish"}
            west.declare(full)
            self.clients.append(Worker(run, west, name, is_steady=True))
            self.add_shovel(name, east, west, runs_on, {})
            target = Target((west, name), is_exact=True, is_ordered=True)
            description = f"shovel on {runs_on} from the {name} queue"
            self.routes.append(Route(description, [(east, "", name)], [target], True))

    def faults(self):
        wire_faults = [*self.wire_faults(), *[self.sites.half_open_wires] * 3]
        return [*wire_faults * 2, *self.node_faults(self.sites.east), *[self._pause] * 2]

    def _pause(self):
        site, name = self.random.choice(self._shovels)
        for is_paused in (True, False):
            if (controller := site.controller()) is not None:
                set_paused(controller.node.broker, "/", "shovel", name, is_paused)
            yield from self.sites.wait(0.1, 1.0)

    def after_faults(self):
        for site, name in self._shovels:
            set_paused(site.administered, "/", "shovel", name, False)

    def check(self):
        self.check_attempts()
