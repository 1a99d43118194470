"""Queues with randomly drawn options, and the guarantees that follow from these options."""

from amqbroker.management.policies import set_policy
from tests.support.peer import Peer

ID, GROUP = "x-deduplication-header", "customer"
DELAYED_EXCHANGE = "later"
DEFAULT_PRIORITY, PLAIN_MESSAGES = 4, 10
# The queues for dead letters, for the output of transactions, and for moved messages.
DEAD, OUTPUT, MOVED = "dead", "output", "moved"

# Arguments and policy of each type of replication.
REPLICATIONS = {
    "quorum": ({"x-queue-type": "quorum"}, {}),
    "quorum of two": ({"x-queue-type": "quorum", "x-quorum-initial-group-size": 2}, {}),
    "all mirrors": ({}, {"ha-mode": "all"}),
    "one mirror": ({}, {"ha-mode": "exactly", "ha-params": 2}),
    "no mirror": ({}, {}),
    "async": ({"x-queue-type": "quorum"}, {"replication": "async"}),
}
# The probability of each option of a work queue.
CHANCES = {
    "deduplication": 0.4,
    "groups": 0.4,
    "retries": 0.4,
    "dead letters": 0.6,
    "delivery limit": 0.25,
    "ttl": 0.25,
    "length limit": 0.25,
    "timeout": 0.25,
    "priorities": 0.15,
    "single consumer": 0.1,
    "delays": 0.35,
    "purges": 0.15,
    "moves": 0.25,
    "workers": 0.8,
}


class DrawnQueue:
    """A queue of a run. `options` are keys of CHANCES."""

    def __init__(self, random, name, replication, options):
        self.name, self.replication, self.options = name, replication, options
        arguments, policy = REPLICATIONS[replication]
        self.arguments, self.policy = dict(arguments), dict(policy)
        self.is_quorum = "x-queue-type" in arguments
        self.deduplicates = "deduplication" in options
        self.group_limit = random.choice((1, 1, 1, 2)) if "groups" in options else 0
        self.overflow = ""
        self.is_durable = True
        self.has_strict_priorities = "priorities" in options and self.is_quorum
        self.has_strict_priorities &= not self.group_limit
        # False once an operator has switched the priorities on or off.
        self.has_fixed_priorities = True
        self._draw_delivery(random)
        self._draw_removal(random)

    def __repr__(self):
        return f"{self.name} ({self.replication}, {', '.join(self.options)})"

    def priority_for(self, number, choice):
        """Return the priority of a publisher's message, given a choice from 0 to 2."""
        if not self.is_quorum or self.group_limit:
            return choice
        # The queue starts as a plain one, and the first priorities meet its backlog.
        has_priority = self.has_strict_priorities and number > PLAIN_MESSAGES
        return DEFAULT_PRIORITY + 3 * (choice - 1) * has_priority

    def level_of(self, priority):
        """Return the level of a priority, provided that no operator has switched priorities."""
        return max(priority, DEFAULT_PRIORITY)

    def _set(self, random, settings):
        """Use either arguments or the policy for these settings."""
        if random.random() < 0.3:
            self.policy |= settings
        else:
            self.arguments |= {f"x-{key}": value for key, value in settings.items()}

    def _draw_delivery(self, random):
        if self.deduplicates:
            self._set(random, {"message-deduplication": True, "cache-ttl": 3_600_000})
        if self.group_limit:
            self.arguments["x-group-header"] = GROUP
        elif "priorities" in self.options and not self.is_quorum:
            self.arguments["x-max-priority"] = 2
        if self.group_limit > 1:
            self.arguments["x-group-limit"] = self.group_limit
        if "retries" in self.options:
            retries = {
                "delayed-retry-type": random.choice(("all", "failed", "returned")),
                "delayed-retry-min": random.choice((20, 300)),
                "delayed-retry-max": 1500,
            }
            if retries["delayed-retry-min"] == 300:
                retries["delayed-retry-jitter"] = 50
            self._set(random, retries)
        if "timeout" in self.options:
            self._set(random, {"consumer-timeout": random.choice((400, 1000))})
        if "single consumer" in self.options:
            self.arguments["x-single-active-consumer"] = True

    def _draw_removal(self, random):
        if "dead letters" in self.options:
            self._set(random, {"dead-letter-exchange": "", "dead-letter-routing-key": DEAD})
        if "delivery limit" in self.options:
            self._set(random, {"delivery-limit": random.choice((1, 3))})
        if "ttl" in self.options:
            self._set(random, {"message-ttl": random.choice((50, 700, 2500))})
        if "length limit" in self.options:
            overflows = ["reject-publish"] * 2
            overflows += [] if self.group_limit else ["drop-head"]
            overflows += [] if self.is_quorum else ["reject-publish-dlx"]
            self.overflow = random.choice(overflows)
            self._set(random, {"max-length": random.choice((3, 15)), "overflow": self.overflow})

    def declare(self, cluster, node):
        """Declare the queue through `node`, which becomes its leader."""
        if self.policy:
            set_policy(cluster.administered, "/", self.name, f"^{self.name}$", self.policy)
            cluster.run()
        peer = Peer(node.transport())
        peer.handshake()
        channel = peer.open_channel()
        channel.declare_queue(self.name, durable=self.is_durable, arguments=self.arguments)
        if "delays" in self.options:
            arguments = {"x-delayed-type": "direct"}
            channel.declare_exchange(
                DELAYED_EXCHANGE, "x-delayed-message", durable=True, arguments=arguments
            )
            channel.bind(self.name, DELAYED_EXCHANGE, self.name)
        peer.close()

    @property
    def may_lose(self):
        """Whether the queue's options allow a confirmed message to disappear."""
        if self.replication == "async" or self.overflow == "drop-head":
            return True
        discards = "ttl" in self.options or "delivery limit" in self.options
        return discards and "dead letters" not in self.options

    @property
    def may_skip_disk(self):
        """Whether a message can be dropped or moved before the journal has written it."""
        removes = any(each in self.options for each in ("ttl", "purges", "moves"))
        return removes or self.overflow == "drop-head"

    @property
    def delivers_committed(self):
        """Whether the queue delivers only committed messages."""
        has_replicated_groups = self.group_limit > 0 and self.replication != "no mirror"
        waits = self.is_quorum or self.deduplicates or has_replicated_groups
        return waits and self.replication != "async"

    @property
    def keeps_deliveries(self):
        """Whether a delivery stays with its worker until the worker settles it.

        A consumer timeout requeues it earlier, and so does the restart of a queue's only node.
        """
        is_replicated = self.replication not in ("no mirror", "async")
        return is_replicated and "timeout" not in self.options

    @property
    def keeps_groups(self):
        return self.group_limit > 0 and self.keeps_deliveries

    @property
    def keeps_single_consumer(self):
        return "single consumer" in self.options and self.keeps_deliveries


def draw_queues(random, wanted, count=4):
    """Return random work queues, and the target queues for dead letters, outputs and moves.

    `wanted` maps options to whether the first work queue has them. It is a quorum queue, unless
    "non-durable" is wanted, which applies to all queues that are mirrored on every node.
    """
    queues, is_durable = [], not wanted.get("non-durable")
    for number in range(count):
        replication = random.choices(list(REPLICATIONS), (6, 1, 2, 2, 1, 1))[0]
        has = {option: random.random() < chance for option, chance in CHANCES.items()}
        if number == 0:
            replication, has = "quorum" if is_durable else "all mirrors", has | wanted
        options = [option for option in has if has[option]]
        queues.append(DrawnQueue(random, f"work-{number}", replication, options))
    for name in (DEAD, OUTPUT, MOVED):
        replication = random.choice(("quorum", "quorum", "all mirrors", "no mirror"))
        options = ["deduplication"] if random.random() < 0.5 else []
        queues.append(DrawnQueue(random, name, replication, options))
    for queue in queues:
        queue.is_durable = is_durable or queue.replication != "all mirrors"
    return {queue.name: queue for queue in queues}
