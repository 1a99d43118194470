"""Derives an estate from a seed.

An estate has several routes. Each is a random walk from a publisher through exchanges, queues and
links to its consumers. The generator does not predict which messages arrive: RabbitMQ does.
"""

import math
from itertools import count
from random import Random
from typing import Final, NamedTuple

from interop.generated_migrations import model
from interop.generated_migrations.model import (
    ANNEX,
    HOME,
    REMOTE,
    SHOVEL,
    UPSTREAM,
    Consumer,
    Estate,
    Link,
    Publisher,
    Table,
    Uri,
)

_KEYS: Final = ("order.eu", "order.us", "refund.eu")
_NAMES: Final = (
    "jobs",
    "a.b",
    "Aufträge",
    "注文",
    "two words",
    "a/b",
    "50%25",
    "it's",
    "q?#&+",
    "x" * 60,
)
_EXCHANGE_TYPES: Final = ("direct", "fanout", "topic", "headers")
_QUEUE_TYPES: Final = ("classic", "classic", "classic", "quorum", "stream")
#: Options that drop nothing in an undisturbed broker, with or without a consumer.
_OPTIONS: Final[dict[str, list[Table]]] = {
    "classic": [{}, {"max-priority": 3}, {"message-ttl": 3_600_000}, {"max-length": 5000}],
    "quorum": [{}, {"delivery-limit": 5}, {"max-length": 5000, "overflow": "reject-publish"}],
    "stream": [{}, {"max-age": "1D"}],
}
#: Options for queues with a steady consumer. The first two soon drop messages without one.
_CONSUMED_OPTIONS: Final[list[Table]] = [
    {"message-ttl": 10_000},
    {"max-length": 25},
    {"single-active-consumer": True},
]
_TIGHT_OPTIONS: Final[list[Table]] = [{"message-ttl": 3000}]
#: The messages of a route carry this TTL, unless they have to wait for a late consumer.
_EXPIRATION: Final = "9000"
_ONLY_ARGUMENTS: Final = {"max-priority", "single-active-consumer"}
#: A link repeats the messages that were in flight when it stopped.
_DUPLICATES_PER_LINK: Final = 4


def generate(seed: int) -> Estate:
    """Return an estate. Every third has no statistics, and every tenth is a Celery application."""
    random = Random(seed)
    estate = Estate(seed, has_statistics=seed % 3 != 1, pause_s=random.choice((1, 1, 2, 12)))
    if seed % 10 == 0:
        estate.celery_queue_type = "classic" if seed % 40 else "quorum"
        estate.publishers.append(Publisher(HOME, "", ("celery",)))
        estate.consumers.append(Consumer(model.CELERY, HOME, ("celery",), "Celery"))
    else:
        builder = _Builder(estate, random)
        for _ in range(random.randint(2, 4)):
            builder.add_route()
        if random.random() < 0.6:
            builder.add_inflow()
    return estate


class _Point(NamedTuple):
    """An exchange or a queue on a route, with the routing keys of the messages that reach it."""

    item: Table
    keys: tuple[str, ...] = _KEYS
    route: str = "publisher"
    duplicates_max: float = 0

    @property
    def site(self) -> str:
        return str(self.item["vhost"])

    @property
    def name(self) -> str:
        return str(self.item["name"])

    @property
    def type(self) -> str:
        return str(self.item.get("type") or self.item["arguments"].get("x-queue-type", "classic"))

    @property
    def noun(self) -> str:
        return "exchange" if "type" in self.item else "queue"

    @property
    def can_be_upstream(self) -> bool:
        """RabbitMQ cannot federate from a name that is not Latin-1."""
        return max(self.name) <= "\xff"

    def to(self, item: Table, means: str, duplicates: float = 0) -> _Point:
        """Return the next point of the route."""
        route = f"{self.route} -{means}-> {_Point(item).type}@{item['vhost']}"
        return _Point(item, self.keys, route, self.duplicates_max + duplicates)


class _Builder:
    """Adds routes to an estate. Each step takes a point, and returns the next one."""

    def __init__(self, estate: Estate, random: Random) -> None:
        self._estate = estate
        self._random = random
        # Such an estate has upstream sets, stream shovels without an offset, and tight limits.
        self._is_unusual = estate.seed % 4 == 3
        self._numbers = count(1)
        self._policies: dict[str, Table] = {}

    def add_route(self) -> None:
        site = self._random.choice((HOME, HOME, HOME, REMOTE))
        point = _Point({}).to(self._exchange_or_queue(site), "")
        if point.noun == "queue":
            point = point._replace(keys=(point.name,))
        exchange = point.name if point.noun == "exchange" else ""
        publisher, earlier = Publisher(site, exchange, point.keys), len(self._estate.consumers)
        for _ in range(self._random.randint(site == REMOTE, 3)):
            point = self._step(point)
        self._end(point)
        if all(each.kind != model.LATE for each in self._estate.consumers[earlier:]):
            publisher = publisher._replace(expiration=_EXPIRATION)
        self._estate.publishers.append(publisher)

    def add_inflow(self) -> None:
        """Add a link that feeds the source with expiring messages until the last run.

        Random routes from the remote site mostly need stopped clients, and this one never does.
        """
        point = _Point({}).to(self._queue(REMOTE, "classic"), "")
        self._estate.publishers.append(Publisher(REMOTE, "", (point.name,), _EXPIRATION))
        component = self._random.choice((SHOVEL, UPSTREAM)) if point.can_be_upstream else SHOVEL
        target = point.to(self._queue(HOME, "classic"), component, _DUPLICATES_PER_LINK)
        if component == SHOVEL:
            uris = {"src-uri": self._uri(REMOTE), "dest-uri": self._uri(HOME)}
            self._link(HOME, SHOVEL, {**uris, "src-queue": point.name, "dest-queue": target.name})
        else:
            # An upstream that also federates an exchange runs in only one broker at a time.
            value = {"uri": self._uri(REMOTE), "queue": point.name, "exchange": "amq.fanout"}
            upstream = self._link(HOME, UPSTREAM, value)
            for each in (target, _Point(self._exchange(HOME, "fanout"))):
                self._policy(each)[UPSTREAM] = upstream
        self._consume(model.STEADY, target)

    def _step(self, point: _Point) -> _Point:
        if point.type == "stream":
            return self._shovel(point)
        steps = [self._shovel]
        # Federation drops a message that returns to a site, so a route is federated only once.
        if "federation" not in point.route and point.can_be_upstream:
            steps.append(self._federate)
        if point.site != REMOTE and point.noun == "queue":
            steps += [self._shovel, self._expire, self._reject]
        elif point.site != REMOTE:
            steps += [self._forward, self._forward, self._branch, self._alternate]
        if (
            point.route.endswith(f"federation-> {point.type}@{point.site}")
            and point.noun == "queue"
        ):
            # A federated queue fetches messages only for a consumer.
            steps = [self._shovel, self._reject]
        return self._random.choice(steps)(point)

    # Steps.

    def _forward(self, point: _Point) -> _Point:
        return self._bind(point, self._exchange_or_queue(point.site))

    def _branch(self, point: _Point) -> _Point:
        self._end(point)
        return self._forward(point)

    def _alternate(self, point: _Point) -> _Point:
        if "federation" in point.route:
            # Federation fetches only the messages that a binding asks for.
            return self._forward(point)
        target = point.to(self._exchange(point.site), "alternate")
        self._configure(point, {"alternate-exchange": target.name})
        return target

    def _expire(self, point: _Point) -> _Point:
        target = point.to(self._exchange(point.site), "expiry")
        self._configure(point, {"message-ttl": 700, "dead-letter-exchange": target.name})
        return target

    def _reject(self, point: _Point) -> _Point:
        target = point.to(self._exchange(point.site), "rejection")
        self._configure(point, {"dead-letter-exchange": target.name})
        self._consume(model.REJECTING, point)
        return target

    def _shovel(self, point: _Point) -> _Point:
        if point.type in ("direct", "headers"):
            point = self._bind(point, self._queue(point.site))
        site = self._random.choice((HOME, ANNEX) if point.site == REMOTE else (HOME, *model.SITES))
        # Another broker's stream shovel starts over whenever its URI changes, even without a move.
        owners = [each for each in (point.site, site) if each != REMOTE or point.type != "stream"]
        owner = self._random.choice(owners)
        # Without statistics, such a shovel is switched live, and overlaps with its copy.
        overlaps = owner == point.site == REMOTE and point.noun == "exchange"
        duplicates = (
            math.inf if overlaps and not self._estate.has_statistics else _DUPLICATES_PER_LINK
        )
        target = point.to(self._exchange_or_queue(site), f"shovel@{owner}", duplicates)
        value: Table = {
            "src-uri": self._uri(point.site),
            f"src-{point.noun}": point.name,
            "dest-uri": self._uri(site),
            f"dest-{target.noun}": target.name,
        }
        if point.noun == "exchange":
            value["src-exchange-key"] = "#"
        elif point.type == "stream" and not self._is_unusual:
            value["src-consumer-args"] = {"x-stream-offset": self._random.choice(("first", "next"))}
        self._link(owner, SHOVEL, value)
        return target._replace(keys=(target.name,)) if target.noun == "queue" else target

    def _federate(self, point: _Point) -> _Point:
        site = self._random.choice([each for each in model.SITES if each != point.site])
        if point.noun == "exchange":
            # During the takeover of a federated exchange, all messages arrive twice.
            target = point.to(self._exchange(site, point.type), "federation", math.inf)
        else:
            target = point.to(self._queue(site, "classic"), "federation", _DUPLICATES_PER_LINK)
            target = target._replace(keys=(target.name,))
        upstream = self._link(
            site, UPSTREAM, {"uri": self._uri(point.site), point.noun: point.name}
        )
        if self._is_unusual:
            component, members = f"{UPSTREAM}-set", [{"upstream": upstream}]
            self._add("parameters", site, component=component, name=upstream, value=members)
            self._policy(target)[component] = upstream
        else:
            self._policy(target)[UPSTREAM] = upstream
        return target

    # Consumers.

    def _end(self, point: _Point) -> None:
        draw, site = self._random.random(), point.site
        if point.noun == "queue":
            self._end_queue(point)
        elif draw < 0.05:
            self._consume(model.SUBSCRIBER, self._bind(point, self._exchange(site, "fanout")))
        elif draw < 0.25:
            kind = self._random.choice(("x-consistent-hash", "x-modulus-hash"))
            hashed = self._bind(point, self._exchange(site, kind))
            # The brokers hash differently, so one consumer reads all the queues.
            shards = [self._bind(hashed, self._queue(site, "classic")) for _ in range(2)]
            self._consume(model.STEADY, *shards)
        else:
            self._end_queue(self._bind(point, self._queue(site)))

    def _end_queue(self, point: _Point) -> None:
        kind = self._random.choice((model.STEADY, model.STEADY, model.LATE))
        choices = _OPTIONS[point.type]
        if point.type == "stream":
            kind = model.READER
        elif kind == model.STEADY and point.name not in self._policies:
            choices = choices + _CONSUMED_OPTIONS + (_TIGHT_OPTIONS if self._is_unusual else [])
        options = self._random.choice(choices)
        # Neither a federated queue nor a single active consumer works with basic.get.
        can_poll = point.name not in self._policies and "single-active-consumer" not in options
        if kind == model.STEADY and can_poll and self._estate.seed % 7 in (1, 2):
            kind = model.POLLING
        self._configure(point, options)
        self._consume(kind, point._replace(route=f"{point.route} {options or ''}".rstrip()))

    def _consume(self, kind: str, *points: _Point) -> None:
        first, names = points[0], tuple(each.name for each in points)
        self._estate.consumers.append(
            Consumer(kind, first.site, names, first.route, first.duplicates_max)
        )

    # Definitions.

    def _exchange_or_queue(self, site: str) -> Table:
        return self._exchange(site) if self._random.random() < 0.5 else self._queue(site)

    def _exchange(self, site: str, kind: str = "") -> Table:
        kind = kind or self._random.choice(_EXCHANGE_TYPES)
        return self._declare("exchanges", site, type=kind, arguments={})

    def _queue(self, site: str, kind: str = "") -> Table:
        kind = kind or self._random.choice(_QUEUE_TYPES)
        return self._declare(
            "queues", site, arguments={} if kind == "classic" else {"x-queue-type": kind}
        )

    def _bind(self, point: _Point, item: Table) -> _Point:
        """Bind an exchange or a queue, so that it gets at least the messages of the first key."""
        target = point.to(item, "")
        keys = {"direct": point.keys[:2], "topic": (point.keys[0], "#.eu")}.get(point.type, ("1",))
        arguments = {"x-match": "any", "urgent": True} if point.type == "headers" else {}
        ends = {"source": point.name, "destination": target.name, "destination_type": target.noun}
        for key in keys:
            self._add("bindings", point.site, **ends, routing_key=key, arguments=arguments)
        return target

    def _configure(self, point: _Point, options: Table) -> None:
        """Set each option either as an argument or with a policy."""
        for key, value in options.items():
            if key in _ONLY_ARGUMENTS or self._random.random() < 0.5:
                point.item["arguments"][f"x-{key}" if point.noun == "queue" else key] = value
            else:
                self._policy(point)[key] = value

    def _policy(self, point: _Point) -> Table:
        """Return the definition of the policy that applies only to this point."""
        if point.name not in self._policies:
            definition = self._policies[point.name] = {}
            scope = {"pattern": f"^{point.name.partition('-')[0]}-", "apply-to": f"{point.noun}s"}
            self._add(
                "policies",
                point.site,
                name=self._name(),
                definition=definition,
                priority=0,
                **scope,
            )
        return self._policies[point.name]

    def _link(self, site: str, component: str, value: Table) -> str:
        name = self._name()
        self._estate.links.append(Link(site, component, name, value | {"reconnect-delay": 1}))
        return name

    def _uri(self, site: str) -> Uri:
        return Uri(site, has_host=self._random.random() < 0.3)

    def _declare(self, section: str, site: str, **fields: object) -> Table:
        return self._add(
            section, site, name=self._name(), durable=True, auto_delete=False, **fields
        )

    def _add(self, section: str, site: str, **fields: object) -> Table:
        item = {"vhost": site, **fields}
        self._estate.definitions[section].append(item)
        return item

    def _name(self) -> str:
        return f"{next(self._numbers)}-{self._random.choice(_NAMES)}"
