"""Queue options: random arguments and policies, and the effective rules that result from them.

Time advances in ticks of 100 ms. No duration here ends at or just before a tick, so neither
rounding nor the node's own short timers can decide whether something is due.
"""

import re
from dataclasses import dataclass

TICK_MS = 100
WORK_QUEUES = ("orders", "mails", "jobs")
DEAD_QUEUES = ("dead", "failed")
QUEUES = WORK_QUEUES + DEAD_QUEUES
DEAD_LETTER_EXCHANGE = "amq.direct"
# The first two have intervals of 270 and 370 ms.
RATES = ["222/m", "222/m", "9730/h", "1/d"]
RATE_UNITS_MS = {"m": 60_000, "h": 3_600_000, "d": 86_400_000}
RATE_FEATURES = ("rate", "group rate")
GROUP_HEADER = "customer"
ID_HEADER = "x-deduplication-header"
LINK_ID_HEADER = "x-link-id"
LINK_IDS = "link ids"
JITTER = "jitter"
SCHEDULE = "schedule"
TIME_HEADER = "eta"
DELIVERY_TIME_HEADER = "x-opt-delivery-time"
LONG_RETRIES = "long retries"
STRICT_PRIORITIES = "strict priorities"
UNTIL_FINISHED = "until-finished"
UNLIMITED = float("inf")

# The options of each feature, with the values to choose from. None omits the option.
FEATURES = {
    "rate": {"delivery-rate": RATES, "delivery-burst": [None, 2, 3, 5]},
    "group rate": {"group-delivery-rate": RATES, "group-delivery-burst": [None, None, 2, 3]},
    "ttl": {"message-ttl": [0, 150, 250, 650, 650]},
    "length": {"max-length": [0, 1, 2, 3, 5, 5, 8]},
    "bytes": {"max-length-bytes": [3, 9, 19, 19, 31]},
    "overflow": {"overflow": ["drop-head", "reject-publish", "reject-publish-dlx"]},
    "dead letters": {
        "dead-letter-exchange": [DEAD_LETTER_EXCHANGE],
        "dead-letter-routing-key": DEAD_QUEUES,
    },
    "delivery limit": {"delivery-limit": [0, 1, 2, 3]},
    "retries": {
        "delayed-retry-type": ["all", "all", "all", "failed", "returned", "disabled"],
        "delayed-retry-min": [110, 210, 310],
        "delayed-retry-max": [None, 350, 750],
        "delayed-retry-multiplier": [None, None, 1, 2],
    },
    "groups": {"group-header": [GROUP_HEADER], "group-limit": [None, None, 1, 2, 3]},
    "deduplication": {"message-deduplication": [True], "cache-ttl": [None, 1050]},
    "timeouts": {"consumer-timeout": [150, 350]},
    "priorities": {"max-priority": [1, 3]},
    "single consumer": {"single-active-consumer": [True]},
    "quorum": {"queue-type": ["quorum"]},
    # These delays outlast a restart.
    LONG_RETRIES: {
        "delayed-retry-type": ["all"],
        "delayed-retry-min": [1510],
        "delayed-retry-max": [1750, 3950, 9950],
        "delayed-retry-multiplier": [2],
    },
    "quota": {"delivery-rate": ["1/d"], "delivery-burst": [3, 8, 20]},
    "hourly retries": {"delayed-retry-type": ["all", "failed"], "delayed-retry-min": [3_600_000]},
    "long window": {"message-deduplication": [True], "cache-ttl": [3_600_000]},
    SCHEDULE: {"schedule-header": [TIME_HEADER]},
    LINK_IDS: {"link-ids": [True]},
    JITTER: {"delayed-retry-jitter": [0, 30, 100, 100]},
    STRICT_PRIORITIES: {"strict-priorities": [True, True, True, False]},
    UNTIL_FINISHED: {
        "message-deduplication": [True],
        "deduplication-mode": [UNTIL_FINISHED, UNTIL_FINISHED, UNTIL_FINISHED, "window"],
    },
}
# The features that only some seeds select (machine.py).
EXTRAS = (LINK_IDS, *RATE_FEATURES, JITTER, STRICT_PRIORITIES, UNTIL_FINISHED, LONG_RETRIES)
SLOW_FEATURES = ("quota", "hourly retries", "long window")
EXTRAS += SLOW_FEATURES
EXTRAS += (SCHEDULE,)
ONLY_ARGUMENTS = {"group-header", "max-priority", "single-active-consumer", "queue-type"}
ONLY_ARGUMENTS.add("schedule-header")
OF_OPERATORS = {"message-ttl", "max-length", "max-length-bytes", "delivery-limit"}
OF_OPERATORS |= {*FEATURES["rate"], *FEATURES["group rate"]}
OF_OPERATORS.add("deduplication-mode")


def exchange_of(name):
    """Return the exchange to which a queue is bound, with its name as the key."""
    return DEAD_LETTER_EXCHANGE if name in DEAD_QUEUES else "amq.fanout"


def draw_options(random, features, chance):
    """Return random options, including each of `features` with probability `chance`."""
    chosen = [FEATURES[name] for name in features if random.random() < chance]
    drawn = {key: random.choice(values) for each in chosen for key, values in each.items()}
    return {key: value for key, value in drawn.items() if value is not None}


def make_valid(name, options):
    """Remove incompatible options, and the dead-letter options of dead-letter queues."""
    unwanted = set() if "group-header" in options else set(FEATURES["group rate"])
    if name in DEAD_QUEUES:
        unwanted |= set(FEATURES["dead letters"])
    if "group-header" in options or "queue-type" in options:
        unwanted.add("max-priority")
    if "group-header" in options and options.get("overflow") == "drop-head":
        unwanted.add("overflow")
    if "message-deduplication" not in options:
        unwanted.add("deduplication-mode")
    elif options.get("deduplication-mode") == UNTIL_FINISHED and "link-ids" not in options:
        unwanted.add("cache-ttl")
    return {key: value for key, value in options.items() if key not in unwanted}


def make_valid_arguments(name, options):
    """Like `make_valid`, but also remove the options that only a policy may set by themselves."""
    options = make_valid(name, options)
    if "group-header" in options or "queue-type" not in options:
        options.pop("strict-priorities", None)
    if "delayed-retry-min" not in options:
        options.pop("delayed-retry-jitter", None)
    return options


def as_arguments(options):
    """Convert options to queue arguments."""
    return {f"x-{key}": value for key, value in options.items()}


@dataclass(frozen=True)
class Policy:
    """A user policy or an operator policy."""

    name: str
    pattern: str
    priority: int
    definition: dict


def definition_for(queue_name, policies, is_quorum=False):
    """Return the options of the matching policy with the highest priority; the name breaks ties."""
    matching = [each for each in policies.values() if re.search(each.pattern, queue_name)]
    matching = [m for m in matching if is_quorum or "strict-priorities" not in m.definition]
    matching = [m for m in matching if not is_quorum or "ha-mode" not in m.definition]
    best = min(matching, key=lambda each: (-each.priority, each.name), default=None)
    return best.definition if best else {}


def ignores_backoff(queue_name, policies):
    """Return whether a classic queue passes over a policy with a backoff for an unsupported key."""
    for policy in sorted(policies.values(), key=lambda each: (-each.priority, each.name)):
        if re.search(policy.pattern, queue_name):
            if "strict-priorities" not in policy.definition:
                return False
            if any(key.startswith("delayed-retry") for key in policy.definition):
                return True
    return False


class Rules:
    """The effective settings of a queue.

    For numbers, the smallest of argument, policy and operator policy applies. For most other values
    the argument overrides the policy.
    """

    def __init__(self, arguments, policy, operator_policy, *, ignores_backoff=False):
        self.ignores_backoff = ignores_backoff

        def smallest(key, default=UNLIMITED):
            sources = (arguments, policy, operator_policy)
            return min((each[key] for each in sources if key in each), default=default)

        def rate_limit(prefix):
            """Return the milliseconds between two tokens, and the burst size."""
            sources = (arguments, policy, operator_policy)
            rates = [each[key].split("/") for each in sources if (key := f"{prefix}-rate") in each]
            interval = max((RATE_UNITS_MS[unit] / int(count) for count, unit in rates), default=0)
            return interval, smallest(f"{prefix}-burst", 1) if interval else UNLIMITED

        argument_first, policy_first = policy | arguments, arguments | policy
        self.is_quorum = "queue-type" in arguments
        self.max_priority = arguments.get("max-priority", 0)
        self.single_consumer = "single-active-consumer" in arguments
        self.ttl = smallest("message-ttl")
        self.max_length = smallest("max-length")
        self.max_bytes = smallest("max-length-bytes")
        self.rate = rate_limit("delivery")
        self.group_rate = (
            rate_limit("group-delivery") if "group-header" in arguments else (0, UNLIMITED)
        )
        self.takes_turns = bool(self.rate[0] and self.group_rate[0])
        self.consumer_timeout = smallest("consumer-timeout")
        self.dead_letters_to = argument_first.get("dead-letter-routing-key")
        self.has_publisher_ids = "message-deduplication" in argument_first
        self.has_link_ids = "link-ids" in argument_first
        self.deduplicates = self.has_publisher_ids or self.has_link_ids
        mode = (policy | operator_policy | arguments).get("deduplication-mode")
        self.holds_ids = self.has_publisher_ids and mode == UNTIL_FINISHED
        self.id_ttl = smallest("cache-ttl", 300_000)
        self.has_schedule = "schedule-header" in arguments
        self.has_groups = "group-header" in arguments
        self.group_limit = min(arguments.get("group-limit", 1), smallest("group-limit"))
        self.strict_priorities = self.is_quorum and not self.has_groups
        self.strict_priorities &= argument_first.get("strict-priorities", True)
        self.states_priorities = "strict-priorities" in argument_first

        overflow = (policy_first if self.is_quorum else argument_first).get("overflow")
        self.buries_refused = overflow == "reject-publish-dlx" and not self.is_quorum
        self.refuses = overflow == "reject-publish" or self.buries_refused or self.has_groups

        self.retry_type = policy_first.get("delayed-retry-type", "disabled")
        self.retry_min = smallest("delayed-retry-min")
        self.retry_multiplier = argument_first.get("delayed-retry-multiplier")
        longest = UNLIMITED if self.retry_multiplier else self.retry_min
        self.retry_max = smallest("delayed-retry-max", longest)
        self.jitter_max = smallest("delayed-retry-max")
        self.jitter_percent = argument_first.get("delayed-retry-jitter", 0)
        self.retries = self.retry_type != "disabled"
        ends_attempts = self.retries and self.dead_letters_to
        self.delivery_limit = smallest("delivery-limit", 20 if ends_attempts else UNLIMITED)
        self.counts_returns = self.is_quorum or self.retries or self.delivery_limit < UNLIMITED
        self.records_attempts = self.retries or self.delivery_limit != UNLIMITED

    def priority_of(self, content, lowest):
        """Return the effective priority of a message, given the lowest that its phase holds."""
        highest, default = (31, 4) if self.strict_priorities else (self.max_priority, 0)
        if self.has_default_priorities() and (content.priority or 0) <= default:
            return min(lowest, default)
        return min(default if content.priority is None else content.priority, highest)

    def has_default_priorities(self):
        return self.strict_priorities and not self.states_priorities

    def has_priorities(self):
        return self.max_priority or self.strict_priorities

    def id_of(self, content):
        """Return the id that the queue remembers for a time, or None.

        An id set by the publisher takes precedence over a link id, which a shovel or federation
        link passes on.
        """
        if self.has_publisher_ids and not self.holds_ids and content.id not in (None, ""):
            return content.id
        return content.link_id if self.has_link_ids else None

    def held_id_of(self, content):
        """Return the id that a message holds until it is finished, or None."""
        return content.id if self.holds_ids and content.id != "" else None

    def delay(self, returns, how):
        """Return the retry delay after `returns` requeues, the last of kind `how` (FAILED or
        RETURNED)."""
        if self.retry_type not in ("all", how):
            return 0
        factor = self.retry_multiplier ** (returns - 1) if self.retry_multiplier else returns
        return min(self.retry_min * factor, self.retry_max)

    def delay_range(self, delay):
        """Return the shortest and the longest time that jitter makes of a delay."""
        width = delay * self.jitter_percent // 100
        shortest = max(delay - width, self.retry_min)
        return shortest, min(shortest + width, self.jitter_max)

    def backoff(self):
        """Return the values that determine the length of a retry delay."""
        return self.retry_min, self.jitter_max, self.retry_multiplier, self.jitter_percent
