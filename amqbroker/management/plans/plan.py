"""The plan of some commands: how their draft differs from the broker."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple, final

from amqbroker.auth.users import ADMINISTRATOR, INTERNAL, User
from amqbroker.core.broker import Broker
from amqbroker.core.events.audit import MANAGEMENT, MONITORING, POLICYMAKER
from amqbroker.core.names import strip_line_ends
from amqbroker.core.topology.partitions import partition_names
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import QUEUE, freeze
from amqbroker.management.definitions.export import (
    EARLIER_ARGUMENTS_FIELD,
    PRIORITIES_FIELD,
    export_items,
    export_vhost_items,
)
from amqbroker.management.definitions.fields import IDENTITY_KEYS
from amqbroker.management.definitions.policy_targets import OPERATOR_POLICY
from amqbroker.management.link_index import link_index_of
from amqbroker.management.parameters import VHOST_LIMITS
from amqbroker.management.plans.codes import AUTO_DELETE
from amqbroker.management.plans.draft import Draft
from amqbroker.management.plans.losses import Loss, Threat, may_discard, may_lose_arrivals
from amqbroker.management.plans.planned_graph import PlannedGraph
from amqbroker.management.route_graph import (
    RouteGraph,
    dead_letter_routes,
)
from amqbroker.management.values import table_to_json
from amqbroker.queue_options import OPTIONS
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.effective import Rules
from amqbroker.queues.rules.policies import Policy, effective_definition, effective_value
from amqbroker.sessions.access.permissions import may_still_consume
from amqbroker.sessions.client import Client
from amqbroker.text.formats import format_names
from amqbroker.text.redaction import without_secrets

type Item = dict[str, Any]
# A virtual host and a name.
type Place = tuple[str, str]
# The section and the identifying values of a definition.
type Identity = tuple[object, ...]

CREATE, CHANGE, DELETE = "create", "change", "delete"
# The lists of a plan's document.
SECTIONS: Final = ("changes", "queues", "losses", "consumers", "connections", "spared", "warnings")
LOGIN_TAGS: Final = (MANAGEMENT, POLICYMAKER, MONITORING, ADMINISTRATOR)


class Step(NamedTuple):
    """A command with its arguments."""

    command: str
    arguments: dict[str, Any]

    def copy(self) -> Step:
        """Return a step to run. An import empties the lists of its document."""
        if "definitions" not in self.arguments:
            return self
        lists = {
            k: x[:] if isinstance(x, list) else x for k, x in self.arguments["definitions"].items()
        }
        return Step(self.command, self.arguments | {"definitions": lists})


def identity_of(section: str, entry: Mapping[str, Any]) -> Identity:
    """Return the key of an entry of a definitions document."""
    if entry.get("component") == VHOST_LIMITS:
        return section, entry["vhost"], VHOST_LIMITS
    values = [entry.get(key) or "" for key in IDENTITY_KEYS[section]]
    return section, *(freeze(each) if isinstance(each, dict) else each for each in values)


@final
class Plan:
    """Call `begin` before the commands run on the draft, `observe` after each, and then `finish`.

    Unless `is_detailed`, only the threats are found.
    """

    def __init__(self, draft: Draft, is_detailed: bool = True) -> None:
        self.draft = draft
        self.is_detailed = is_detailed
        self.lists: dict[str, list[Item]] = {name: [] for name in SECTIONS}
        self.changed: set[Identity] = set()
        self.threats: dict[Place, Threat] = {}
        self.changes_access = False
        self.deleted_exchanges: list[Place] = []
        self.deleted_vhosts: list[str] = []
        self.deleted_users: list[str] = []
        # `unknown` counts the queues, exchanges and nodes whose losses are missing from the others.
        self.totals = {"dropped": 0, "dead_lettered": 0, "unknown": 0}
        self._withdrawn: set[Identity] = set()
        self._before: dict[Identity, Item] = {}
        self._users: list[str] = []
        self._named_exchanges: set[Place] = set()
        self._exchanges: dict[str, list[str]] = {}
        # For each virtual host, its policies after the last command.
        self._policies: dict[str, list[Policy]] = {}
        # By virtual host, the latest rules of the queues that a changed policy matches, or whose
        # arguments changed.
        self.new_rules: dict[str, dict[str, Rules]] = {}
        # The routes of each virtual host that the commands concern and do not delete.
        self.graphs: dict[str, PlannedGraph] = {}

    def begin(self) -> Iterator[None]:
        broker = self.draft.broker
        self._users = list(broker.users.users)
        for vhost in broker.vhosts.values():
            self._policies[vhost.name] = _all_policies(vhost)
            self._exchanges[vhost.name] = list(vhost.exchanges)
            yield None
        for section, item in self._definitions():
            self._before[identity_of(section, item)] = item
            yield None

    def _definitions(self) -> Iterator[tuple[str, Item]]:
        broker = self.draft.broker
        for section, item in export_items(broker) if self.is_detailed else ():
            if section == "queues":
                queue = broker.vhosts[str(item["vhost"])].queues[str(item["name"])]
                item |= {"type": queue.type.name, "paused": queue.settings().is_paused}
                item.pop(EARLIER_ARGUMENTS_FIELD, None)
                item.pop(PRIORITIES_FIELD, None)
            yield section, item

    def observe(self, command: str, arguments: Mapping[str, Any]) -> Iterator[None]:
        """Record the threats of a command. A limit drops messages even if the next one lifts it."""
        vhost, name = arguments.get("vhost") or "", arguments.get("name", "")
        if command == "purge_queue":
            self.threats.setdefault((vhost, name), {})["purge"] = True
        elif command == "delete_exchange":
            self._named_exchanges.add((vhost, strip_line_ends(name)))
            real = self.draft.real.vhosts.get(vhost)
            exchange = real and real.exchanges.get(strip_line_ends(name))
            # An exchange takes its partitions with it only if they are empty.
            for partition in partition_names(exchange) if exchange else ():
                self._observe_queue(vhost, partition, [True, arguments["if_unused"]])
                yield None
        elif command in ("change_queue", "delete_queue"):
            conditions = [arguments.get(each, False) for each in ("if_empty", "if_unused")]
            self._observe_queue(vhost, name, conditions)
        elif command.endswith(("_policy", "_definitions")):
            for each, planned in list(self.draft.broker.vhosts.items()):
                if vhost in ("", each):
                    yield from self.observe_policies(planned, self._policies.get(each))
                    self._policies[each] = _all_policies(planned)

    def _observe_queue(self, vhost: str, name: str, conditions: list[bool]) -> None:
        planned, real = self.draft.broker.vhosts.get(vhost), self.draft.real.vhosts.get(vhost)
        copy = None if planned is None else planned.queues.get(name)
        if planned is None or copy is None:
            self.threats.setdefault((vhost, name), {})["delete"] = conditions
        elif real is not None and name in real.queues:
            self._set_rules(vhost, real.queues[name], planned.rules_for(copy))

    def observe_policies(self, planned: VirtualHost, old: list[Policy] | None) -> Iterator[None]:
        """Find the queues that the changed policies match. `old` defaults to the broker's."""
        real = self.draft.real.vhosts.get(planned.name)
        if real is None:
            yield None
            return
        changed = list({*(_all_policies(real) if old is None else old)} ^ {*_all_policies(planned)})
        shared: dict[tuple[object, ...], Rules] = {}
        yield None
        for queue in list(real.queues.values()) if changed else ():
            copy = planned.queues.get(queue.name, queue)
            name, kind = copy.name, copy.type
            if any(_is_meant_for(policy, copy) for policy in changed):
                # Equal queues share their rules, which are expensive to build and to compare.
                policies = planned.policies, planned.operator_policies
                key = repr(copy.arguments), *(each.for_queue(name, kind) for each in policies)
                if key not in shared:
                    shared[key] = planned.rules_for(copy)
                self._set_rules(real.name, queue, shared[key])
            yield None

    def _set_rules(self, vhost: str, queue: Queue, rules: Rules) -> None:
        self.new_rules.setdefault(vhost, {})[queue.name] = rules
        if may_discard(queue, rules):
            self.add_rules(self.threats.setdefault((vhost, queue.name), {}), vhost, queue)

    def add_rules(self, threat: Threat, vhost: str, queue: Queue) -> None:
        """Add a queue's latest rules to a threat, if it has new ones."""
        if (rules := self.new_rules.get(vhost, {}).get(queue.name)) is not None:
            planned = self.draft.broker.vhosts.get(vhost)
            copy = planned.queues.get(queue.name, queue) if planned else queue
            definition = effective_definition(rules.policy, rules.operator_policy)
            item = [table_to_json(copy.arguments), definition]
            if item not in threat.setdefault("rules", [])[-1:]:
                threat["rules"].append(item)

    def rerouted_queues(self) -> Iterator[Queue | None]:
        """Yield the queues whose new rules change their dead letters, or those that they get."""
        for vhost, changed in self.new_rules.items():
            for name, rules in changed.items():
                if queue := queue_in(self.draft.real, vhost, name):
                    is_new = dead_letter_routes(rules) != dead_letter_routes(queue.rules)
                    yield queue if is_new or may_lose_arrivals(queue, rules) else None

    def finish(self) -> Iterator[None]:
        """List the changed definitions and queues, and find the deleted objects."""
        broker, real = self.draft.broker, self.draft.real
        self.deleted_users = [name for name in self._users if broker.users.get(name) is None]
        for vhost, names in self._exchanges.items():
            planned = broker.vhosts.get(vhost)
            if planned is not None:
                gone = [name for name in names if name not in planned.exchanges]
                self.deleted_exchanges += [(vhost, name) for name in gone]
                if unnamed := [x for x in gone if (vhost, x) not in self._named_exchanges]:
                    title = format_names("auto-delete exchange", unnamed)
                    self.warn(AUTO_DELETE, [f"with the last binding, {title} will be deleted too"])
            elif vhost in real.vhosts:
                yield from self._delete_contents(real.vhosts[vhost])
            yield None
        for section, new in self._definitions():
            identity = identity_of(section, new)
            self._add_change(identity, self._before.pop(identity, None), new)
            yield None
        for identity in list(self._before):
            self._add_change(identity, self._before.pop(identity), None)
            yield None
        for vhost, changed in self.new_rules.items() if self.is_detailed else ():
            for name, rules in changed.items():
                if vhost in broker.vhosts and (queue := queue_in(real, vhost, name)):
                    self._add_queue(queue, rules)
                yield None

    def find_routes(self) -> Iterator[None]:
        """Fill in `graphs`."""
        draft, links = self.draft, link_index_of(self.draft.real)
        for name, copy in list(draft.broker.vhosts.items()):
            before = RouteGraph(draft.real.vhosts.get(name) or VirtualHost(name, None), links)
            rules = self.new_rules.get(name, {})
            graph = PlannedGraph(before, copy, draft.copies[name], rules, draft.links)
            self.graphs[name] = graph
            yield from graph.compare()
            for each in graph.deleted:
                # Such as the queue of a shovel.
                if each.kind == QUEUE:
                    self.threats.setdefault((name, each.name), {}).setdefault("delete", [False] * 2)
                yield None

    def _delete_contents(self, vhost: VirtualHost) -> Iterator[None]:
        """Add the contents of a deleted virtual host, most of which the draft lacks."""
        self.deleted_vhosts.append(vhost.name)
        self.deleted_exchanges += [(vhost.name, name) for name in vhost.exchanges]
        for queue in list(vhost.queues.values()):
            self.add_deletion(queue)
            yield None
        if self.is_detailed and vhost.name in self.draft.real.vhosts:
            for section, item in export_vhost_items(self.draft.real, vhost.name):
                item["vhost"] = vhost.name
                self._before.setdefault(identity_of(section, item), item)
                yield None

    def _add_change(self, identity: Identity, old: Item | None, new: Item | None) -> None:
        if old is not None and new is not None and freeze(old) == freeze(new):
            return
        self.changed.add(identity)
        self.changes_access |= identity[0] in ("users", "permissions", "topic_permissions")
        action = CREATE if old is None else DELETE if new is None else CHANGE
        item = new or old or {}
        change = {"action": action, "section": identity[0], "vhost": item.get("vhost")}
        change["name"] = item.get("name", item.get("user", item.get("destination")))
        if action == CHANGE and old is not None:
            # The values may be hidden, so a reader could not find these.
            change["fields"] = [x for x in old | item if freeze(old.get(x)) != freeze(item.get(x))]
        self.lists["changes"].append(change | {"old": _shown(old), "new": _shown(new)})

    def _add_queue(self, queue: Queue, rules: Rules) -> None:
        assert queue.vhost is not None, queue.name
        vhost = queue.vhost.name
        if "delete" in self.threats.get((vhost, queue.name), ()):
            return
        copy = self.draft.broker.vhosts[vhost].queues.get(queue.name, queue)
        old, new = _options(queue, queue.rules), _options(copy, rules)
        options = {
            key: {"old": old.get(key), "new": new.get(key)}
            for key in old | new
            if old.get(key) != new.get(key)
        }
        row: Item = {"vhost": vhost, "name": queue.name, "options": options}
        for kind in "policy", "operator_policy":
            winners = getattr(queue.rules, kind), getattr(rules, kind)
            row[kind] = dict(zip(("old", "new"), (x and x.name for x in winners), strict=True))
        self.lists["queues"].append(row)

    def add_deletion(self, queue: Queue) -> None:
        """Record a queue that would end with its virtual host or its clients."""
        if queue.vhost is not None:
            self.threats[queue.vhost.name, queue.name] = {"delete": [False, False]}

    def add_consumers(self, rows: list[Item]) -> Iterator[None]:
        """List the consumers that would lose their permission, from rows of `list_consumers`."""
        ended: Counter[tuple[str, str, str]] = Counter()
        # The queues whose consumers would all be disconnected.
        abandoned: dict[Queue, bool] = {}
        client = Client(self.draft.broker, 0, "", "", 0.0)
        for row in rows:
            vhost, name = self.draft.real.vhosts.get(row["vhost"]), row["user"]
            queue = vhost and vhost.queues.get(row["queue_name"])
            if vhost and queue and vhost.name not in self.deleted_vhosts:
                user, is_deleted = self.draft.broker.users.get(name), name in self.deleted_users
                abandoned[queue] = is_deleted and abandoned.get(queue, True)
                client.user, client.vhost_name = user or client.user, vhost.name
                if is_deleted or (user and not may_still_consume(client, vhost, queue)):
                    ended[vhost.name, queue.name, name] += 1
            yield None
        for (vhost_name, queue_name, name), count in ended.items():
            item = {"vhost": vhost_name, "queue": queue_name, "user": name, "count": count}
            self.lists["consumers"].append(item)
            yield None
        for queue, is_abandoned in abandoned.items():
            if is_abandoned and queue.auto_delete:
                self.add_deletion(queue)
            yield None

    def withdraw(self, spared: list[Item]) -> None:
        """Replace the spared objects, and omit the deletion of those that are new among them."""
        known = {(x["section"], x["vhost"], x["name"]) for x in self.lists["spared"]}
        self._withdrawn |= {(x["section"], x["vhost"], x["name"]) for x in spared} - known
        self.lists["spared"] = spared

    def add_loss(self, kind: str, place: Place, loss: Loss | None) -> None:
        """Record the loss of a queue or a delayed exchange. None means that it is unknown."""
        row: Item = {"vhost": place[0], "kind": kind, "name": place[1]}
        if loss is None:
            self.totals["unknown"] += 1
            self.lists["losses"].append(row | dict.fromkeys(vars(Loss())))
        elif loss.messages() or loss.consumers:
            self.totals["dropped"] += loss.dropped
            self.totals["dead_lettered"] += loss.dead_lettered
            self.lists["losses"].append(row | vars(loss))

    def omit_loss(self, vhost: str, queue: str) -> None:
        """Leave a deleted queue's own messages out of the totals."""
        for row in self.lists["losses"]:
            if (row["kind"], row["vhost"], row["name"]) == ("queue", vhost, queue):
                self.totals["dropped"] -= row["dropped"] or 0
                self.totals["unknown"] -= row["dropped"] is None

    def warn(self, code: str, texts: Iterable[str]) -> None:
        self.lists["warnings"] += [{"code": code, "text": text} for text in texts]

    def check_access(self, caller: User | None) -> None:
        """Warn if the caller or the last administrator would lose access."""
        real, planned = self.draft.real.users.users, self.draft.broker.users.users
        kept = (user for name, user in real.items() if name not in self._users)
        was_administered = any(_administers(real[name]) for name in self._users if name in real)
        if was_administered and not any(map(_administers, (*planned.values(), *kept))):
            self.warn("last_administrator", ["no administrator with a password would remain"])
        if caller is not None and caller.source == INTERNAL and caller.name in self._users:
            lost = _lost_access(caller, planned.get(caller.name))
            self.warn("own_access", [f"you would {text}" for text in lost])

    def rows(self) -> Iterator[list[object]]:
        """Yield the document as (section, item) rows, in the form of `export_definitions`."""
        yield ["", {"totals": self.totals, **{name: [] for name in SECTIONS}}]
        for section, items in self.lists.items():
            items.reverse()
            while items:
                item = items.pop()
                if not self._withdrawn or self._withdrawn.isdisjoint(_subjects_of(section, item)):
                    yield [section, item]

    def release(self) -> Iterator[None]:
        """Free the large tables piece by piece, except for the lists."""
        tables: list[dict[Any, Any]] = [self.threats, self._before, *self.new_rules.values()]
        for table in tables:
            while table:
                table.popitem()
                yield None
        yield from self.draft.release()


def _subjects_of(section: str, item: Item) -> list[Identity]:
    """Return the objects whose deletion may cause an item of a plan."""
    sections = [f"{item['kind']}s"] if section == "losses" else []
    if section == "changes" and item["action"] == DELETE:
        sections = [item["section"], f"{item['old'].get('destination_type')}s"]
    return [(each, item["vhost"], item["name"]) for each in sections]


def queue_in(broker: Broker, vhost: str, name: str) -> Queue | None:
    return broker.vhosts[vhost].queues.get(name) if vhost in broker.vhosts else None


def _all_policies(vhost: VirtualHost) -> list[Policy]:
    return vhost.policies.ranked() + vhost.operator_policies.ranked()


def _is_meant_for(policy: Policy, queue: Queue) -> bool:
    """Return whether a policy matches a queue, or would if the queue supported all its keys."""
    return policy.matches_queue(queue.name, queue.type) or (
        policy.fits_partly(queue.type) and policy.matches_name(queue.name)
    )


def _options(queue: Queue, rules: Rules) -> Item:
    """Return the options that are in effect, by the names of policy keys."""
    definition = effective_definition(rules.policy, rules.operator_policy)
    found = dict(definition)
    for name in [*(key.removeprefix("x-") for key in queue.arguments), *definition]:
        if name in OPTIONS:
            found[name] = effective_value(name, queue.arguments, definition, rules.queue_type)
    return table_to_json(found | {"queue-type": rules.queue_type.name})


def _shown(item: Item | None) -> object:
    """Hide the passwords of users and links. Other strings stay, even if they look like secrets."""
    has_secrets = item and ("password_hash" in item or "value" in item)
    is_policy = item and item.get("component") == OPERATOR_POLICY
    if not item or not has_secrets or is_policy:
        return item
    secrets = {key: item[key] for key in ("password_hash", "value") if key in item}
    hidden = without_secrets(secrets)
    assert isinstance(hidden, dict), hidden
    return item | hidden


def _administers(user: User) -> bool:
    return ADMINISTRATOR in user.tags and bool(user.password_hash)


def _lost_access(old: User, new: User | None) -> list[str]:
    if new is None or not new.password_hash or not set(new.tags) & set(LOGIN_TAGS):
        return ["no longer be able to log in"]
    tags = [] if ADMINISTRATOR in new.tags else [x for x in old.tags if x not in new.tags]
    return [f"lose the tag {tag}" for tag in tags if tag in LOGIN_TAGS] + [
        f"lose access to vhost '{name}'" for name in old.permissions if name not in new.permissions
    ]
