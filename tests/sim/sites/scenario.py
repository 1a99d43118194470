"""The base class of scenarios, which supply the links, clients and special checks of a run."""

from functools import partial

from amqbroker.management.parameters import set_parameter
from tests.sim.features.faults import Faults
from tests.sim.features.queues import DrawnQueue

NODE_FAULTS = (
    *(Faults.crash, Faults.crash, Faults.second_failure, Faults.stall, Faults.long_stall),
    *(Faults.reset_link, Faults.isolation, Faults.handover),
    *(Faults.disk_stall, Faults.zookeeper_outage),
)
REPLICATIONS = ("quorum", "quorum", "quorum", "all mirrors", "one mirror", "no mirror")


class Scenario:
    """A scenario. A subclass declares its queues and links in its constructor, before any fault."""

    rounds = 2
    faults_at_once = 3

    def __init__(self, run):
        self.run, self.sites, self.random = run, run.sites, run.random
        self.routes = []
        # The clients other than publishers.
        self.clients = []

    def faults(self):
        """Return the possible faults, as generator functions."""
        return [*self.wire_faults() * 4, *(f for s in self.sites.both for f in self.node_faults(s))]

    def after_faults(self):
        """Check the recovered sites, and repair whatever keeps messages from their targets."""

    def check(self):
        """Check the sites after all messages have arrived."""

    # Helpers for subclasses.

    def wire_faults(self):
        return [self.sites.reset_wires, self.sites.stall_wires, self.sites.outage]

    def node_faults(self, site):
        return [partial(fault, site.faults) for fault in NODE_FAULTS]

    def draw_queue(self, name, has_ids, options=()):
        """Return a queue that never drops messages, with a random subset of `options`."""
        while True:
            drawn = [option for option in options if self.random.random() < 0.3]
            queue = DrawnQueue(self.random, name, self.random.choice(REPLICATIONS), drawn)
            if not queue.may_lose:
                queue.policy["link-ids"] = has_ids
                return queue

    def add_link(self, site, component, name, value):
        """Set a shovel or an upstream, with a random prefetch count."""
        prefetch_key = "src-prefetch-count" if component == "shovel" else "prefetch-count"
        value = value | {prefetch_key: self.random.choice((2, 10, 1000)), "reconnect-delay": 0.3}
        set_parameter(site.administered, "/", component, name, value)
