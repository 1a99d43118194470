"""Law 6 over time: a plan equals the losses once the broker has come to rest.

Each round builds a random topology with numbered messages in every state, which loses nothing if it
is left alone. It makes one planned change, closes the workers, runs the timers and restarts the
broker. Then it counts the messages, and sends a new one along each route.

No route has two targets, so a message has at most one copy.
"""

import time
from contextlib import closing, suppress
from copy import deepcopy
from functools import partial
from itertools import count
from random import Random

import pika

from amqbroker.management.errors import ManagementError
from tests.operator.operations import BROKEN, OK, control
from tests.operator.plans import document_of
from tests.operator.run import Violation, logged_exceptions
from tests.operator.world import EVERYTHING, World
from tests.support.balance import describe_unbalanced

VHOST = "shop"
HOUR_MS = 3_600_000
# Every delay and TTL of a round ends before its queues expire.
EXPIRES_MS = 5 * HOUR_MS
REST_S = 24 * 3600
WORKERS = ("w1", "w2", "w3")
TARGETS = ("d1", "d2", "d3")
DLX, KEY, STRATEGY = "x-dead-letter-exchange", "x-dead-letter-routing-key", "x-dead-letter-strategy"
EXCHANGES = [
    {"name": "fan", "type": "fanout"},
    {"name": "by.key", "type": "direct"},
    {"name": "by.header", "type": "headers"},
    {"name": "by.topic", "type": "topic", "arguments": {"alternate-exchange": "spare"}},
    {"name": "spare", "type": "fanout"},
    {"name": "hop", "type": "fanout"},
    {"name": "later", "type": "x-delayed-message", "arguments": {"x-delayed-type": "direct"}},
    {"name": "events", "type": "fanout"},
    {"name": "empty", "type": "fanout"},
]
# The messages that have the key `a` also have the header `kind: a`. The others have `b`.
BINDINGS = [
    *[("fan", "d1", "", {}), ("by.key", "d2", "a", {}), ("by.key", "d3", "b", {})],
    *[("by.header", "d1", "", {"kind": "a"}), ("by.header", "d2", "", {"kind": "b"})],
    *[("by.topic", "d2", "a", {}), ("spare", "d3", "", {}), ("hop", "fan", "", {})],
    *[("later", "d3", "a", {}), ("later", "d2", "b", {})],
]
ROUTES = [
    *[{DLX: name} for name in ("fan", "by.key", "by.header", "by.topic", "hop")],
    *[{DLX: "", KEY: "d1"}, {DLX: "", KEY: "d2"}, {DLX: "by.key", KEY: "b"}],
    # Through a delay queue, and to the queues that the messages' own keys name.
    *[{DLX: "", KEY: "hold"}, {DLX: ""}],
]
BROKEN_ROUTES = [
    {DLX: "missing"},
    {DLX: "empty"},
    {DLX: "", KEY: "typo"},
    {DLX: "by.key", KEY: "c"},
]
KEEPING = {STRATEGY: "at-least-once", "x-queue-type": "quorum"}
FEATURES = [
    *[{}] * 3,
    {"x-delayed-retry-type": "all", "x-delayed-retry-min": HOUR_MS, "x-delivery-limit": 9},
    {"x-schedule-header": "due"},
    {"x-message-ttl": HOUR_MS},
]
LIMITS = [
    *[{"max-length": 2}, {"max-length": 5}, {"max-length-bytes": 30}, {"delivery-limit": 0}],
    *[{"max-length": 1, "overflow": "drop-head"}, {"expires": EXPIRES_MS}],
    {"dead-letter-strategy": "at-most-once"},
]
URI = f"amqp:///{VHOST}"
SHOVEL = {"src-uri": URI, "src-exchange": "events", "dest-uri": URI, "dest-queue": "full"}


def run(seed, rounds):
    """Yield the violations of some rounds."""
    with logged_exceptions() as errors, closing(World(is_cluster=False)) as world:
        for number in range(rounds):
            each = Round(world, Random(f"{seed} {number}"))
            found = [*each.play(), *((4, errors.pop()) for _ in range(len(errors)))]
            yield from (Violation(law, each.command, why, number, each.text) for law, why in found)


class Round:
    def __init__(self, world, random):
        self.world, self.random = world, random
        self.do = partial(world.run, vhost=VHOST)
        self.command = self.text = ""
        self.restarts_at_once = random.random() < 0.3
        self.numbers = count()
        self.transient = set()
        self.document = self.topology()

    def topology(self):
        choice, queues = self.random.choice, []
        for name in WORKERS:
            arguments = choice(FEATURES) | choice([{}, {"x-queue-type": "quorum"}])
            if "x-message-ttl" in arguments or self.random.random() < 0.8:
                arguments |= choice(ROUTES)
                if self.random.random() < 0.3:
                    arguments |= KEEPING | choice([{}, *BROKEN_ROUTES[:2]])
            queues.append({"name": name, "arguments": arguments})
        full = {"x-max-length": 1, "x-overflow": "reject-publish"}
        queues += [{"name": "d1", "arguments": choice([{}, full])}, {"name": "d2"}, {"name": "d3"}]
        queues.append({"name": "full", "arguments": full | {"x-max-length": 0}})
        hold = {"x-message-ttl": HOUR_MS, DLX: "", KEY: "d3"}
        queues += [{"name": "hold", "arguments": hold}, {"name": "a"}, {"name": "b"}]
        bindings = [
            {"source": source, "destination": end, "routing_key": key, "arguments": arguments}
            | {"destination_type": "queue" if end in TARGETS else "exchange"}
            for source, end, key, arguments in BINDINGS
        ]
        link = {"component": "shovel", "name": "out", "value": SHOVEL}
        lists = {"exchanges": EXCHANGES, "queues": queues, "bindings": bindings}
        return deepcopy(lists | {"parameters": [link]})

    def connect(self):
        host, port = self.world.entry.wait().addresses[0]
        connection = pika.BlockingConnection(pika.ConnectionParameters(host, port, VHOST))
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    def publish(self, channel, exchange, kind, is_transient=False, **headers):
        name = f"m{next(self.numbers):03}"
        self.transient |= {name} if is_transient else set()
        properties = pika.BasicProperties(
            message_id=name, delivery_mode=2 - is_transient, headers={"kind": kind, **headers}
        )
        channel.basic_publish(exchange, kind, b"ten bytes.", properties)
        return name

    def stock(self):
        """Fill the queues, and return the channel of the workers."""
        world, random = self.world, self.random
        with suppress(ManagementError):
            world.run("delete_vhost", name=VHOST)
        world.run("add_vhost", name=VHOST)
        self.do("set_permissions", name="guest", **EVERYTHING)
        self.do("import_definitions", definitions=deepcopy(self.document))
        channel = self.connect()
        for queue in self.document["queues"][: len(WORKERS)]:
            name, arguments = queue["name"], queue["arguments"]
            # Publishing through an exchange lets each message have its own routing key.
            channel.queue_bind(name, "amq.fanout")
            held = random.randrange(4) if DLX in arguments else 0
            may_be_transient = not (held or "x-message-ttl" in arguments or self.restarts_at_once)
            for _ in range(random.randrange(5, 9)):
                is_transient = may_be_transient and random.random() < 0.5
                self.publish(channel, "amq.fanout", random.choice("ab"), is_transient)
            if "x-schedule-header" in arguments:
                due = int(time.time() + world.entry.environment.clock_offset_s) + 3600
                self.publish(channel, "amq.fanout", "a", due=due)
            channel.queue_unbind(name, "amq.fanout")
            for _ in range(held):
                channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=False)
            if "x-delayed-retry-type" in arguments:
                channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=True)
            for _ in range(0 if self.restarts_at_once else random.randrange(3)):
                channel.basic_get(name)
        for kind in random.choice(["", "a", "abb"]):
            self.publish(channel, "later", kind, **{"x-delay": HOUR_MS})
        # A blocked link delays a restart.
        if random.random() < (1 if "'out'" in self.text else 0.1):
            world.wait_for_links(VHOST)
            self.publish(channel, "events", "a")
        return channel

    # The changes.

    def arguments(self):
        choice = self.random.choice
        limit = {f"x-{key}": value for key, value in choice([*LIMITS, {}]).items()}
        route = choice([*ROUTES, *BROKEN_ROUTES, {DLX: None, KEY: None, STRATEGY: None}])
        other = choice([{STRATEGY: None}, {"x-queue-type": "quorum"}])
        return limit | choice([{}, route, route, other])

    def policy(self):
        choice = self.random.choice
        route = {key[2:]: value for key, value in choice([{}, *ROUTES, *BROKEN_ROUTES]).items()}
        pattern, limit = choice(["^w1", "^w", "^d1", "^d"]), choice(LIMITS)
        definition = limit | (route if "w" in pattern else {})
        return {"name": "p", "pattern": pattern, "definition": definition}

    def edited_file(self):
        choice, document = self.random.choice, deepcopy(self.document)
        match choice(["omit", "omit", "omit", "arguments", "policy", "type"]):
            case "omit":
                entries = document[choice(list(document))]
                name = entries.pop(self.random.randrange(len(entries))).get("name")
                ends = ("source", "destination")
                bindings = document["bindings"]
                bindings[:] = [x for x in bindings if name not in map(x.get, ends)]
            case "arguments":
                queue = choice(document["queues"][: len(WORKERS)])
                changed = queue["arguments"] | self.arguments()
                queue["arguments"] = {key: x for key, x in changed.items() if x is not None}
            case "policy":
                document["policies"] = [self.policy()]
            case "type":
                choice(document["queues"]).get("arguments", {}).pop("x-queue-type", None)
        return {"definitions": document, "prune": ".", "allow_message_loss": choice([False, True])}

    def change(self):
        choice = self.random.choice
        source, end, key, arguments = choice(BINDINGS)
        binding = {"source": source, "destination": end, "routing_key": key, "arguments": arguments}
        binding["destination_kind"] = "queue" if end in TARGETS else "exchange"
        link = {"component": "shovel", "name": "out"}
        edited = SHOVEL | choice([{"reconnect-delay": 2}, {"src-exchange": "empty"}])
        link_command = choice(["clear_parameter", "pause_link", "set_parameter", "restart_shovel"])
        link |= {"value": edited} if link_command == "set_parameter" else {}
        limit = {f"x-{key}": value for key, value in choice(LIMITS).items()}
        return choice(
            [
                *[("change_queue", {"name": choice(WORKERS), "arguments": self.arguments()})] * 3,
                *[("apply_definitions", self.edited_file())] * 4,
                *[("set_policy", self.policy())] * 2,
                ("import_definitions", {"definitions": {"policies": [self.policy()]}}),
                ("change_queue", {"name": choice(TARGETS), "arguments": limit}),
                (choice(["delete_queue", "purge_queue"]), {"name": choice(WORKERS + TARGETS)}),
                ("delete_queue", {"name": choice([*TARGETS, *TARGETS, "hold", "a"])}),
                ("delete_exchange", {"name": choice(EXCHANGES)["name"]}),
                (
                    "change_queue",
                    {"name": choice(WORKERS), "arguments": {"x-queue-type": "quorum"}},
                ),
                ("unbind", binding),
                (link_command, {"name": "out"} if link_command == "restart_shovel" else link),
            ]
        )

    def plan(self, given):
        if self.command == "restart_shovel":
            return {"totals": dict.fromkeys(("dropped", "dead_lettered", "unknown"), 0)}
        if self.command == "apply_definitions":
            return document_of(self.do(self.command, **deepcopy(given), dry_run=True))
        return document_of(self.world.run("plan", steps=[[self.command, given | {"vhost": VHOST}]]))

    # The laws.

    def messages(self):
        """Map the id of each message to its place and its state."""
        snapshot = self.world.snapshot()
        self.unbalanced = describe_unbalanced(snapshot.ledgers)
        return {x.id: (x.place, x.state) for x in snapshot.messages if x.vhost == VHOST}

    def queues(self):
        return {x["name"]: x["type"] for x in self.do("list_queues", columns=["name", "type"])}

    def play(self):
        self.command, given = self.change()
        shown = {key: value for key, value in given.items() if key != "definitions"}
        self.text = f"{self.command} {shown} {_edits(self.document, given.get('definitions', {}))}"
        self.text += f" on {self.document['queues'][:4]}"
        workers = self.stock()
        before, types = self.messages(), self.queues()
        try:
            plan = self.plan(given)
        except ManagementError:
            plan = None
        outcome, result = control(self.world, self.command, given | {"vhost": VHOST})
        if outcome == BROKEN:
            yield 4, f"an internal error: {result}"
        plan = plan if outcome == OK else None
        if self.restarts_at_once:
            self.world.restart()
        with suppress(pika.exceptions.AMQPError):
            workers.connection.close()
        self.messages()
        self.world.running.pass_time(REST_S)
        rested = self.messages()
        overflowed = self.discarded(before)
        self.world.restart()
        restarted, types_now = self.messages(), self.queues()
        # Only a classic queue may forget a transient message, and no change here asks for one.
        stored = {name for name in types_now if "quorum" in (types.get(name), types_now[name])}
        forgotten = {x for x in self.transient & {*rested} if rested[x][0] not in stored}
        lost = sorted({*before} - {*restarted} - forgotten)
        yield from ((5, text) for text in self.unbalanced)
        where = sorted({before[name] for name in lost})
        if plan is None or given.get("allow_message_loss") is False:
            if lost:
                yield 5, f"lost {len(lost)} messages without consent, from {where}"
        elif not plan["totals"]["unknown"]:
            totals = plan["totals"]
            is_estimate = any(each["is_estimate"] for each in plan.get("losses", ()))
            if is_estimate and totals["dropped"] >= len(lost):
                pass
            elif totals["dropped"] != len(lost):
                yield 6, f"planned to drop {totals['dropped']}, but lost {len(lost)} of {where}"
            elif totals["dead_lettered"] != len(overflowed - {*lost}):
                yield 6, f"planned {totals['dead_lettered']} dead letters, not {len(overflowed)}"
            elif isinstance(result, dict) and result.get("dead_lettered", 0) != len(overflowed):
                yield (
                    6,
                    f"{len(overflowed)} messages were dead-lettered, but the result is {result}",
                )
        if plan is not None:
            yield from self.check_routes(plan, given, types_now)

    def discarded(self, before):
        """Return the messages that a limit has sent from a worker's queue to another."""
        found = self.do("search_messages", count=1000, body_bytes_max=0)["messages"]
        return {
            name
            for each in found
            if before[name := each["properties"]["message_id"]][1] != "dead_lettering"
            and each["properties"]["headers"].get("x-first-death-reason", "")
            in ("maxlen", "delivery_limit")
        }

    def check_routes(self, plan, given, queues):
        """Reject a message of each kind in each queue whose route has worked."""
        with closing((channel := self.connect()).connection):
            for queue in self.document["queues"][: len(WORKERS)]:
                name, arguments = queue["name"], queue["arguments"]
                if name not in queues or arguments.get(DLX, "empty") in ("empty", "missing"):
                    continue
                # No topology says where this route leads.
                if arguments[DLX] == "" and KEY not in arguments:
                    continue
                # The limits have had their effect, and must not drop the new messages.
                with suppress(ManagementError):
                    for each in queues.keys() & {name, *TARGETS}:
                        self.do("purge_queue", name=each)
                channel.queue_bind(name, "amq.fanout")
                missing = []
                for kind in "ab":
                    sent = self.publish(channel, "amq.fanout", kind)
                    if method := channel.basic_get(name)[0]:
                        channel.basic_reject(method.delivery_tag, requeue=False)
                        channel.basic_qos(prefetch_count=0)
                    missing += [] if sent in self.messages() else [kind]
                channel.queue_unbind(name, "amq.fanout")
                if missing:
                    yield from self.check_cut(plan, given, name, missing)

    def check_cut(self, plan, given, name, missing):
        options = {x: y for q in plan.get("queues", ()) for x, y in q["options"].items()}
        if options.get("dead-letter-strategy", {}).get("new") == "at-most-once":
            return
        if not any(f"'{name}'" in each["text"] for each in plan.get("warnings", ())):
            yield 6, f"the plan does not name the cut route of {name}, for {missing}"
        elif given.get("allow_message_loss") is False:
            yield 5, f"cut the route of {name} without consent"


def _edits(old, new):
    return [
        (sign, entry)
        for sign, one, other in (("-", old, new), ("+", new, old))
        for section in (one if "queues" in new or sign == "+" else ())
        for entry in one[section]
        if entry not in other.get(section, ())
    ]
