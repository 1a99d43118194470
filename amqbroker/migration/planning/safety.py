"""Classifies the objects of the source, and decides whether a run is refused.

An object is `live` if it can be migrated while clients use both brokers, `offline` if its clients
must be stopped, and `unsupported` if the destination cannot take it over. An unknown type or
setting is unsupported, and an object whose safety depends on missing data is not live.
"""

import math
import shlex
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import Final, NamedTuple, override

from amqbroker.core.names import INTERNAL_PURPOSE
from amqbroker.management.access.vhosts import MAX_CONNECTIONS
from amqbroker.management.definitions.rollback import has_unreadable_hash
from amqbroker.management.parameters import VHOST_LIMITS
from amqbroker.migration.brokers.clients import ShovelConnection
from amqbroker.migration.links.changes import needs_protection
from amqbroker.migration.messages.shovels import PREFIXES, STANDING_SHOVELS_MAX
from amqbroker.migration.objects import link_values
from amqbroker.migration.objects.definitions import has_unusable_hash, inexact_bindings
from amqbroker.migration.objects.link_values import (
    SHOVEL,
    UPSTREAM,
    local_source,
    running_links,
    value_of,
)
from amqbroker.migration.objects.policies import (
    PolicyTable,
    operator_policies_in,
    read_policy,
)
from amqbroker.migration.objects.queues import (
    Item,
    QueueKey,
    QueueState,
    enables_federation,
    key_of,
)
from amqbroker.migration.objects.routes import routes_of, subscriber_queues
from amqbroker.migration.planning.comparison import diverted
from amqbroker.migration.planning.inflow import overflowing_queues
from amqbroker.migration.planning.plan import Plan
from amqbroker.queues.frameworks import CELERY_DELAY_PREFIX
from amqbroker.rabbitmq_versions import NEWEST_VERSION, Version
from amqbroker.transfer.federation.upstreams import UPSTREAM_SET
from amqbroker.transfer.link_providers import PROVIDERS
from amqbroker.transfer.relay.spec import InvalidLinkError

LIVE: Final = "live"
OFFLINE: Final = "offline"
UNSUPPORTED: Final = "unsupported"

# The runs that a risk refuses: all, those with clients, those with --follow, or none.
ALWAYS, WITH_CLIENTS, WITH_FOLLOW, NEVER = "always", "with clients", "with --follow", "never"
# Refuses --follow, which would strand switched consumers. Other runs fail without harm.
NO_ACCESS: Final = "no access"

_STEPS: Final = (
    "next: migrate with the clients stopped:",
    "1. Stop the publishers, including those in other brokers that feed the source.",
    "2. Wait until the consumers and links have caught up. Stop the consumers.",
    "3. Run this command with --move-links --clients-stopped, and without --follow.",
    "4. If it exits with 0, switch the links of other brokers to the destination. Start the "
    "consumers there, and then the publishers.",
)
_CORRECT: Final = "next: correct the unsupported objects, and run this command again"
_TARGET_OPTIONS: Final = ("alternate-exchange", "dead-letter-exchange", "x-dead-letter-exchange")


class Risk(NamedTuple):
    """An object that is not live."""

    kind: str
    key: QueueKey
    refuses: str
    reason: str

    @property
    def safety(self) -> str:
        return OFFLINE if self.refuses in (WITH_CLIENTS, WITH_FOLLOW) else UNSUPPORTED

    @override
    def __str__(self) -> str:
        place = f" in vhost '{self.key.vhost}'" if self.key.vhost else ""
        return f"{self.kind} '{self.key.name}'{place}: {self.reason}"


def refusal(risks: list[Risk], *, follow: bool, has_clients: bool) -> list[str]:
    """Return the lines with which a run is refused, or none if it may start."""
    applies = {ALWAYS: True, WITH_CLIENTS: follow or has_clients, WITH_FOLLOW: follow, NEVER: False}
    applies[NO_ACCESS] = follow
    found = [risk for risk in risks if applies[risk.refuses]]
    if not found:
        return []
    lines = [f"refused: {risk}" for risk in found]
    lines.append("result: nothing was changed; --force accepts these risks")
    is_offline = all(risk.safety == OFFLINE for risk in found)
    return [*lines, *(_STEPS if is_offline else [_CORRECT])]


@dataclass(frozen=True, kw_only=True)
class Survey:
    """The facts on which the classification rests."""

    plan: Plan
    is_rollback: bool
    vhost: str
    destination_definitions: Item
    # The states of RabbitMQ's shovels; None without the plugin that reports them.
    rabbitmq_shovels: list[Item] | None
    has_statistics: bool
    delayed_counts: Mapping[QueueKey, int | None]
    rabbitmq_version: Version = NEWEST_VERSION
    # Whether all nodes of the source use the same cluster name.
    has_cluster_name: bool = True
    # RabbitMQ's queues and exchanges, by kind and key.
    rabbitmq_objects: Mapping[tuple[str, QueueKey], Item] = field(default_factory=dict)
    # The reason why shovels cannot log in to RabbitMQ, by virtual host.
    login_problems: Mapping[str, str] = field(default_factory=dict)
    remote_stream_shovels: Set[QueueKey] = frozenset()
    # The parameters of all of RabbitMQ's virtual hosts.
    rabbitmq_parameters: Sequence[Item] = ()
    connected_shovels: Set[ShovelConnection] = frozenset()
    # The virtual hosts with an unfinished migration in the other direction.
    reversed_vhosts: Set[str] = frozenset()
    # The number of connections to the source, by virtual host.
    client_counts: Mapping[str, int] = field(default_factory=dict)
    # The reasons why the destination would refuse the import as a whole.
    import_problems: Sequence[str] = ()

    def risks(self) -> list[Risk]:
        """Return all objects that are not live."""
        return [
            *(Risk("broker", QueueKey("", "RabbitMQ"), ALWAYS, x) for x in self.import_problems),
            *self._queues(),
            *self._exchanges(),
            *self._links(),
            *self._foreign_shovels(),
            *self._restarts(),
            *self._policies(),
            *self._users(),
            *self._diversions(),
            *self._bindings(),
            *self._logins(),
            *self._connections(),
            *self._reversals(),
        ]

    def verdict(self, risks: list[Risk]) -> list[str]:
        """Return the last lines of a dry run."""
        if any(risk.refuses in (ALWAYS, NO_ACCESS) for risk in risks):
            return ["result: some objects are unsupported", _CORRECT]
        is_offline = any(risk.safety == OFFLINE for risk in risks)
        offline = ["result: some objects cannot be migrated live", *_STEPS] if is_offline else []
        if any(
            queue.messages and not queue.is_temporary and self.plan.obstacle(key)
            for key, queue in self.plan.source_queues.items()
        ):
            return [
                "result: some queues would not be moved",
                "next: solve the problems above",
                *offline,
            ]
        if offline:
            return offline
        if running_links(self.plan.definitions) or any(
            self.vhost in ("", key.vhost) and not key.name.startswith(PREFIXES)
            for key, _ in self.connected_shovels
        ):
            return [
                "result: with shovels or federation, --follow can leave messages behind",
                *_STEPS,
            ]
        if not (self.has_statistics or self.is_rollback):
            return [
                "result: whether downtime is needed is unknown, because RabbitMQ has no statistics",
                "next: unless another broker's shovel uses it, use --follow instead of --dry-run",
            ]
        return ["result: no downtime is needed", "next: use --follow instead of --dry-run"]

    def _logins(self) -> Iterator[Risk]:
        for vhost, problem in sorted(self.login_problems.items()):
            text = f"cannot log in to RabbitMQ over AMQP: {problem}; check --amqp and the user"
            yield Risk("vhost", QueueKey("", vhost), NO_ACCESS, text)

    def _reversals(self) -> Iterator[Risk]:
        for vhost in sorted(self.reversed_vhosts):
            text = (
                "--follow would stop the shovels of an unfinished migration in the other "
                "direction. Finish that first. To abandon it, start the consumers at the "
                "destination, switch the publishers back, and use --move-links instead"
            )
            yield Risk("vhost", QueueKey("", vhost), NO_ACCESS, text)

    def _connections(self) -> Iterator[Risk]:
        """Yield the virtual hosts in which a consumed queue would get no standing shovel."""
        plan = self.plan
        needed = Counter(
            key.vhost
            for key, queue in plan.source_queues.items()
            if _may_be_read(key, queue) and not (queue.is_temporary or queue.is_stream)
        )
        total = needed.total()
        user: Item = next(
            (each for each in plan.definitions["users"] if each["name"] == plan.user), {}
        )
        vhost_limits = {
            item["vhost"]: value_of(item)
            for item in plan.definitions["parameters"]
            if item.get("component") == VHOST_LIMITS
        }
        for vhost, count in sorted(needed.items()):
            in_vhost = count + self.client_counts.get(vhost, 0)
            if total > STANDING_SHOVELS_MAX:
                remedy = f"a run may have {STANDING_SHOVELS_MAX:,}, not {total:,}; try --vhost"
            elif total > _connection_limit(user.get("limits")):
                remedy = f"user '{plan.user}' needs a connection limit of at least {total}"
            elif in_vhost > _connection_limit(vhost_limits.get(vhost)):
                remedy = f"the virtual host needs a connection limit of at least {in_vhost}"
            else:
                continue
            text = f"--follow opens a connection for each consumed queue, and {remedy}"
            yield Risk("vhost", QueueKey("", vhost), WITH_FOLLOW, text)

    def _queues(self) -> Iterator[Risk]:
        plan = self.plan
        links = running_links(plan.definitions)
        subscribers = subscriber_queues(plan.source_queues, plan.routes, links)
        overflowing = overflowing_queues(plan)
        for key, queue in sorted(plan.source_queues.items()):
            unseen = "" if queue.is_read else "; without statistics, it may have consumers"
            if key in subscribers:
                text = "it is temporary, so it misses the messages published to the other broker"
                yield Risk("queue", key, WITH_CLIENTS, text)
            elif queue.is_temporary:
                continue
            elif not plan.can_import(key):
                text = "its name or type cannot be imported; replace it, or empty and delete it"
                yield Risk("queue", key, ALWAYS, text)
            elif plan.must_be_durable(key):
                yield Risk("queue", key, ALWAYS, plan.obstacle(key))
            elif queue.arguments.get(INTERNAL_PURPOSE) == "federation":
                text = "its federation link reads an exchange in only one broker at a time"
                yield Risk("queue", key, WITH_CLIENTS, text)
            elif not plan.may_read(key):
                words = shlex.join(["-p", key.vhost, plan.user, ".*", ".*", ".*"])
                text = f"{plan.obstacle(key)}; run: rabbitmqctl set_permissions {words}"
                yield Risk("queue", key, NO_ACCESS, text)
            elif queue.headroom < 1 and _may_be_read(key, queue):
                text = "its TTL or length limit is too low for it to go unread for a few seconds"
                yield Risk("queue", key, WITH_FOLLOW, text + unseen)
            elif key in overflowing and _may_be_read(key, queue):
                text = (
                    "links, dead letters or delayed messages could exceed its length limit while "
                    "it goes unread between two runs"
                )
                yield Risk("queue", key, WITH_FOLLOW, text + unseen)
            elif (queue.needs_consumer or queue.is_read) and (obstacle := plan.obstacle(key)):
                text = f"its switched consumers would miss messages, as it is not moved: {obstacle}"
                yield Risk("queue", key, WITH_FOLLOW, text)
            elif queue.gets and not self.has_statistics:
                text = "it is polled, and without statistics, RabbitMQ does not report polling"
                yield Risk("queue", key, WITH_FOLLOW, text)

    def _exchanges(self) -> Iterator[Risk]:
        existing = {key_of(item): item for item in self.destination_definitions["exchanges"]}
        targets = self._routing_targets()
        for item in self.plan.definitions["exchanges"]:
            key = key_of(item)
            if item.get("type") in self.plan.missing_types:
                text = f"the destination lacks the type {item.get('type')}; replace or delete it"
                # A client that publishes to a missing exchange gets an error, and no confirm.
                yield Risk("exchange", key, ALWAYS if key in targets else NEVER, text)
            elif _routing(existing.get(key, item)) != _routing(item):
                text = "it routes differently at the destination; delete it there"
                yield Risk("exchange", key, ALWAYS, text)
            elif self.delayed_counts.get(key, 0) is None:
                text = "RabbitMQ does not report its delayed messages; wait until all are due"
                yield Risk("exchange", key, WITH_CLIENTS, text)

    def _diversions(self) -> Iterator[Risk]:
        for kind, key, option in diverted(self.plan.definitions, self.destination_definitions):
            text = (
                f"it would not keep its {option}, because the destination has other arguments or "
                f"another policy; correct the policy there, or delete the {kind} and any messages"
            )
            yield Risk(kind, key, ALWAYS, text)

    def _bindings(self) -> Iterator[Risk]:
        existing = inexact_bindings(self.destination_definitions)
        for identity, item in inexact_bindings(self.plan.definitions).items():
            if identity not in existing:
                [route] = routes_of([item])
                text = (
                    f"{route} has a void or binary value, which no export preserves "
                    f"({route.arguments}); declare it at the destination with an AMQP client first"
                )
                yield Risk("exchange", route.exchange, ALWAYS, text)

    def _routing_targets(self) -> set[QueueKey]:
        """Return the exchanges to which the broker itself passes messages."""
        definitions = self.plan.definitions
        found = {route.target for route in self.plan.routes if route.queue is None}
        for section in ("queues", "exchanges", "policies"):
            for item in definitions.get(section, []):
                settings = item.get("arguments") or item.get("definition") or {}
                names = [str(settings[each]) for each in _TARGET_OPTIONS if each in settings]
                found.update(key_of(item)._replace(name=name) for name in names)
        return found

    def _links(self) -> Iterator[Risk]:
        for link in running_links(self.plan.definitions):
            if text := self._why_unsupported(link):
                yield Risk(link["component"], key_of(link), ALWAYS, text)
            elif text := self._why_offline(link):
                yield Risk(link["component"], key_of(link), WITH_CLIENTS, text)
        for link in self.plan.other_links:
            if (exchange := local_source(link, "exchange")) and exchange.vhost == self.vhost:
                text = f"it reads an exchange of vhost '{self.vhost}'; migrate without --vhost"
                yield Risk(SHOVEL, key_of(link), ALWAYS, text)
        for row in self.rabbitmq_shovels or []:
            if row.get("type") == "static" and not (self.is_rollback or self.vhost):
                text = "it is static; replace it with a dynamic shovel"
                yield Risk(SHOVEL, QueueKey("", key_of(row).name), ALWAYS, text)

    def _foreign_shovels(self) -> Iterator[Risk]:
        """Yield the shovels of other brokers, except those that are seen to read a queue."""
        plan = self.plan
        own = {
            (QueueKey(vhost, key_of(link).name), end)
            for link in (*running_links(plan.definitions), *plan.other_links)
            for end in ("src-uri", "dest-uri")
            for vhost in link_values.local_vhosts(link, (end,))
        }
        streams = {key for key, queue in plan.source_queues.items() if queue.is_stream}
        found = {
            key
            for key, queue in self.connected_shovels
            if (queue is None or queue in streams)
            and (key, "src-uri" if queue else "dest-uri") not in own
        }
        for key in sorted(found):
            if self.vhost in ("", key.vhost) and not key.name.startswith(PREFIXES):
                text = (
                    "it runs in another broker, and if it reads an exchange or a stream, it loses "
                    "messages when its URI is changed"
                )
                yield Risk(SHOVEL, key, WITH_FOLLOW, text)

    def _restarts(self) -> Iterator[Risk]:
        """Yield the parameters that cannot be set in RabbitMQ without disturbing other links.

        An upstream restarts its namesakes in all virtual hosts, and a set restarts every link.
        """
        existing = {
            (row["component"], key_of(row)): row["value"] for row in self.rabbitmq_parameters
        }
        running = {key for component, key in existing if component == UPSTREAM}
        items = list(filter(link_values.is_running, self.plan.definitions["parameters"]))
        upstreams = running | {key_of(item) for item in items if item.get("component") == UPSTREAM}
        for item in items:
            component, key = item.get("component"), key_of(item)
            if component == UPSTREAM and (self.is_rollback or needs_protection(item)):
                others = {each for each in upstreams - {key} if each.name == key.name}
            elif component == UPSTREAM_SET and self.is_rollback:
                others = set() if existing.get((component, key)) == item["value"] else running
            else:
                continue
            if names := ", ".join(sorted({f"'{each.vhost}'" for each in others})):
                text = (
                    f"setting it makes RabbitMQ restart federation links in vhost {names}, which "
                    "lose messages unless their publishers are stopped"
                )
                yield Risk(component, key, WITH_CLIENTS, text)

    def _why_unsupported(self, link: Item) -> str:
        (vhost, name), component, value = key_of(link), link["component"], value_of(link)
        try:
            for provider in PROVIDERS:
                if component in provider.components:
                    provider.check(vhost, component, name, link.get("value"))
        except InvalidLinkError as error:
            return f"{error}; change or delete it"
        if value.get("src-delete-after", value.get("delete-after", "never")) != "never":
            return "its copy would start counting again; let it finish, or delete it"
        if self.vhost and link_values.local_vhosts(link) - {self.vhost}:
            return "it uses another virtual host; name the host in its URI, or omit --vhost"
        if self.is_rollback and "dest-keep-address" in value:
            return "RabbitMQ lacks dest-keep-address; change or pause it"
        if self.is_rollback and component == SHOVEL and self.rabbitmq_shovels is None:
            return "its copy cannot be checked; enable the plugin rabbitmq_shovel_management"
        if component == UPSTREAM and not self.has_cluster_name and self._federates_exchange(vhost):
            return (
                "the cluster has no name, so its upstream queues are named after single nodes; "
                "stop the publishers, let the links catch up, and run rabbitmqctl set_cluster_name"
            )
        return ""

    def _federates_exchange(self, vhost: str) -> bool:
        policies = PolicyTable(self.plan.definitions.get("policies", []), [])
        return any(
            enables_federation(policies.exchange_definition(key))
            for kind, key in self.rabbitmq_objects
            if (kind, key.vhost) == ("exchange", vhost)
        )

    def _why_offline(self, link: Item) -> str:
        if link_values.local_stream(link, self.plan.source_queues):
            text = (
                "in RabbitMQ, it can start only after its stream is copied; let the queues that "
                "feed the stream drain"
            )
            return text if self.is_rollback else ""
        is_found = link["component"] == SHOVEL and key_of(link) in self.remote_stream_shovels
        if is_found or link_values.stream_start(link) is not None:
            return "its position in another broker's stream cannot be handed over"
        if "src-exchange" in value_of(link) and not local_source(link, "exchange"):
            return "its backlog is in an exclusive queue of another broker, and ends with it"
        return ""

    def _policies(self) -> Iterator[Risk]:
        definitions = self.plan.definitions
        for item in (*definitions.get("policies", []), *operator_policies_in(definitions)):
            try:
                read_policy(item)
            except ValueError:
                yield Risk("policy", key_of(item), ALWAYS, "its pattern is unsupported; rewrite it")
        yield from self._ties(PolicyTable.of(definitions))

    def _ties(self, policies: PolicyTable) -> Iterator[Risk]:
        plan, rows = self.plan, self.rabbitmq_objects
        exchanges = {*map(key_of, plan.definitions["exchanges"])}
        exchanges |= {route.exchange for route in plan.routes if route.exchange.name}
        objects: list[tuple[str, QueueKey, str | None]] = [
            ("queue", key, queue.type)
            for key, queue in sorted(plan.source_queues.items())
            if plan.can_import(key) and not queue.delayed_exchange
        ]
        objects += [("exchange", key, None) for key in sorted(exchanges)]
        for kind, key, queue_type in objects:
            if tie := next(policies.ties(key, queue_type, rows.get((kind, key), {})), None):
                text = (
                    "amqbroker applies policy '{}', but RabbitMQ may apply '{}', which has the "
                    "same priority; give them different priorities"
                )
                yield Risk(kind, key, ALWAYS, text.format(*tie))

    def _users(self) -> Iterator[Risk]:
        for user in self.plan.definitions["users"]:
            key = QueueKey("", key_of(user).name)
            if has_unusable_hash(user):
                text = "its password hash is unusable; change or clear its password at the source"
                yield Risk("user", key, ALWAYS, text)
            elif self.is_rollback and has_unreadable_hash(user, self.rabbitmq_version):
                text = "RabbitMQ cannot read its password hash; set its password there"
                yield Risk("user", key, NEVER, text)


def _may_be_read(key: QueueKey, queue: QueueState) -> bool:
    """Without statistics, only Celery's delay queues are known to have no readers."""
    return queue.is_read if key.name.startswith(CELERY_DELAY_PREFIX) else queue.may_be_read


def _connection_limit(limits: object) -> float:
    limit = limits.get(MAX_CONNECTIONS) if isinstance(limits, dict) else None
    return limit if isinstance(limit, int) and limit >= 0 else math.inf


def _routing(exchange: Item) -> tuple[object, object]:
    return exchange.get("type"), (exchange.get("arguments") or {}).get("alternate-exchange")
