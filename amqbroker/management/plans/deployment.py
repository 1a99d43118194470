"""Finds the commands that make the broker match a definitions document.

An import validates the document, and creates what is missing. An ordinary user may not import, so
that user's objects are declared one by one instead, which checks the permissions for each.
"""

from collections.abc import Iterator
from typing import Any, Final, final

from amqbroker.auth.permissions import CONFIGURE, QUEUE
from amqbroker.auth.users import ADMINISTRATOR, User
from amqbroker.core.broker import Broker
from amqbroker.core.events.audit import POLICYMAKER
from amqbroker.errors import AmqpError
from amqbroker.exchanges.base import EXCHANGE, Destination, freeze
from amqbroker.exchanges.base import QUEUE as QUEUE_KIND
from amqbroker.management.definitions.export import (
    PAUSED_FIELD,
    PRODUCT,
)
from amqbroker.management.definitions.fields import IGNORED_FIELDS
from amqbroker.management.definitions.importer import DefinitionsImport
from amqbroker.management.definitions.policy_targets import OPERATOR_POLICY
from amqbroker.management.errors import ACCESS_REFUSED, ManagementError, invalid_request_error
from amqbroker.management.listed_bindings import ListedBindings
from amqbroker.management.parameters import COMPONENTS, VHOST_LIMITS, link_author
from amqbroker.management.plans.plan import Identity, Item, Step, identity_of
from amqbroker.queues.rules.policies import Policy

ROUTE_ARGUMENTS: Final = (
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
)
TOPOLOGY: Final = ("exchanges", "queues", "bindings")
# An ordinary user must not even learn whether these match the broker's.
PRIVATE_SECTIONS: Final = ("users", "permissions", "topic_permissions", "global_parameters")

type Entry = tuple[str, Item]


@final
class Deployment:
    """Call `check`, plan the `trial_steps` to see which of them change anything, then `steps`."""

    def __init__(self, broker: Broker, vhost: str, user: User | None) -> None:
        self.broker = broker
        self.problems: list[str] = []
        self.notes: list[str] = []
        # The user whose rights apply, or None for all rights.
        self.user = None if user is None or ADMINISTRATOR in user.tags else user
        # The document's virtual hosts and entries.
        self.vhosts: list[str] = []
        self.declared: dict[Identity, Item] = {}
        self._listed: dict[tuple[str, str, Destination], ListedBindings] = {}
        self._vhost = vhost
        self._header: Item = {}
        self._topology: list[Entry] = []
        self._access: list[Entry] = []
        self._links: list[Entry] = []
        self._policies: list[tuple[str, bool, Policy]] = []
        self._importer: DefinitionsImport | None = None

    def has_tag(self, tag: str) -> bool:
        return self.user is None or tag in self.user.tags

    def step(self, command: str, **arguments: object) -> Step:
        """Return a step for a command that checks the user's permissions."""
        return Step(command, arguments | {"user": self.user.qualified_name() if self.user else ""})

    def _require(self, tag: str, subject: str) -> None:
        if not self.has_tag(tag):
            raise ManagementError(ACCESS_REFUSED, f"applying {subject} needs the tag {tag}")

    def check(self, document: Item) -> Iterator[None]:
        """Validate the document, filling in `problems` and `notes`."""
        for section in filter(document.get, PRIVATE_SECTIONS):
            self._require(ADMINISTRATOR, section)
        if not self._vhost:
            self._require(ADMINISTRATOR, "definitions without naming a virtual host")
        self._header = {key: document[key] for key in IGNORED_FIELDS if key in document}
        importer = self._importer = DefinitionsImport(self.broker, document, self._vhost)
        plan = importer.plan
        plan.is_deployment = True
        if self._vhost and plan.vhost(self._vhost) is None and not document.get("vhosts"):
            self.problems.append(f"there is no virtual host '{self._vhost}': run add_vhost first")
            return
        yield from importer.check()
        self.problems, self.notes = importer.problems, importer.notes + importer.losses
        if self.problems:
            return
        for name, planned in plan.vhosts.items():
            self.vhosts.append(name)
            real = self.broker.vhosts.get(name)
            for operator in False, True:
                kind = "operator_policies" if operator else "policies"
                old = {} if real is None else getattr(real, kind).by_name
                for policy in getattr(planned, kind).ranked():
                    self._add_policy(name, operator, policy, old.get(policy.name))
        for section, item in plan.entries:
            self._add_entry(section, item)
            yield None

    def _add_policy(self, vhost: str, operator: bool, new: Policy, old: Policy | None) -> None:
        if new is not old and not operator:
            self.declared["policies", vhost, new.name] = {}
        if old is None or freeze(_policy_fields(new)) != freeze(_policy_fields(old)):
            self._require(ADMINISTRATOR if operator else POLICYMAKER, f"policy '{new.name}'")
            self._policies.append((vhost, operator, new))

    def _add_entry(self, section: str, item: Item) -> None:
        assert self._importer is not None
        identity, component = identity_of(section, item), item.get("component")
        if section in TOPOLOGY:
            if identity not in self.declared and not self._exists(section, item):
                self._topology.append((section, item))
        elif section == "parameters" and component in COMPONENTS:
            self._require(POLICYMAKER, "links")
            # A copy of a link would take messages from the source of the original.
            if self._importer.plan.copied_vhost:
                item[PAUSED_FIELD] = True
            self._links.append((section, item))
        elif section != "policies" and component != OPERATOR_POLICY:
            self._access.append((section, item))
        self.declared[identity] = item

    def _exists(self, section: str, item: Item) -> bool:
        if (vhost := self.broker.vhosts.get(item["vhost"])) is None:
            return False
        if section == "parameters":
            return (item["component"], item["name"]) in vhost.parameters
        if section != "bindings":
            return item["name"] in (vhost.queues if section == "queues" else vhost.exchanges)
        if (source := vhost.exchanges.get(item["source"])) is None:
            return False
        end, key = destination_of(item), item["routing_key"]
        listed = self._listed.setdefault(
            (vhost.name, source.name, end), ListedBindings(source, end)
        )
        return source.find(end, key, listed.arguments_for(key, item["arguments"])) is not None

    def _import(self, entries: list[Entry]) -> list[Step]:
        document = dict(self._header)
        for section, item in entries:
            document.setdefault(section, []).append(item)
        return [Step("import_definitions", {"definitions": document})] if entries else []

    def trial_steps(self) -> list[Step]:
        """Return steps for the entries that an import would write even if they were unchanged."""
        return self._import(self._access) + self._link_steps(self._links)

    def _link_steps(self, entries: list[Entry]) -> list[Step]:
        if self.user is None:
            return self._import(entries)
        steps, author = [], link_author(self.user)
        for _, item in entries:
            named = {key: item[key] for key in ("vhost", "component", "name")}
            if item.get(PAUSED_FIELD) and not self._exists("parameters", item):
                self._require(ADMINISTRATOR, f"the paused link '{item['name']}'")
            steps.append(Step("set_parameter", named | {"value": item["value"], "author": author}))
        return steps

    def steps(self, changed: set[Identity]) -> Iterator[Step | None]:
        """Yield the steps, given the definitions that the trial has changed.

        The targets of dead letters must exist before a limit applies. The policies of a virtual
        host change together, so that no queue gets a mix of old and new limits.
        """
        assert self._importer is not None
        access = [each for each in self._access if _is_changed(*each, changed)]
        for section, _ in access:
            self._require(ADMINISTRATOR, section)
        yield from self._import(access)
        if self.user is None:
            yield from self._import(self._topology)
        else:
            yield from (self._declaration(*each) for each in self._topology)
        documents: dict[str, dict[str, Any]] = {}
        for vhost, operator, policy in self._policies:
            fields = _policy_fields(policy)
            item: Item = {"vhost": vhost, "name": policy.name}
            item |= {"component": OPERATOR_POLICY, "value": fields} if operator else fields
            section = "parameters" if operator else "policies"
            documents.setdefault(vhost, {}).setdefault(section, []).append(item)
        all_changes = self._importer.plan.queue_changes
        for (vhost, name), changes in all_changes.items():
            # A queue must not be without a route while that moves from its policy to its arguments.
            keys = ROUTE_ARGUMENTS[: 2 if "x-queue-type" in changes else 3]
            route = {key: changes[key] for key in keys if changes.get(key) is not None}
            yield self._change(vhost, name, route) if route and vhost in documents else None
        for document in documents.values():
            # Unlike `set_policy`, an import keeps unknown keys.
            yield Step("import_definitions", {"definitions": document | {"product_name": PRODUCT}})
        yield from (self._change(*place, changes) for place, changes in all_changes.items())
        yield from self._link_steps([each for each in self._links if _is_changed(*each, changed)])

    def _change(self, vhost: str, name: str, changes: Item) -> Step:
        try:
            if self.user is not None:
                self.user.check(CONFIGURE, QUEUE, name, vhost)
        except AmqpError as error:
            raise invalid_request_error(error) from None
        return self.step("change_queue", vhost=vhost, name=name, arguments=changes)

    def _declaration(self, section: str, item: Item) -> Step:
        if section == "bindings":
            return self.binding_step("bind", item)
        keys = ["vhost", "name", "durable", "auto_delete", "arguments"]
        if section == "exchanges":
            return self.step(
                "declare_exchange", **{x: item[x] for x in [*keys, "type", "internal"]}
            )
        arguments = item["arguments"]
        if self.broker.vhosts[item["vhost"]].default_queue_type != item["type"]:
            arguments = arguments | {"x-queue-type": item["type"]}
        return self.step("declare_queue", **{x: item[x] for x in keys} | {"arguments": arguments})

    def binding_step(self, command: str, item: Item) -> Step:
        keys = ("vhost", "source", "destination", "routing_key", "arguments")
        given = {key: item[key] for key in keys}
        return self.step(command, destination_kind=item["destination_type"], **given)

    def release(self) -> Iterator[None]:
        """Free the large tables piece by piece."""
        yield from self._importer.release() if self._importer else ()
        for table in (self._listed, self.declared):
            while table:
                table.popitem()
                yield None


def destination_of(binding: Item) -> Destination:
    kind = QUEUE_KIND if binding["destination_type"] == "queue" else EXCHANGE
    return Destination(kind, binding["destination"])


def _policy_fields(policy: Policy) -> Item:
    return {
        "pattern": policy.pattern,
        "apply-to": policy.apply_to,
        "priority": policy.priority,
        "definition": dict(policy.definition),
    }


def _is_changed(section: str, item: Item, changed: set[Identity]) -> bool:
    # The entry of a virtual host may have its limits.
    has_limits = section == "vhosts" and ("parameters", item["name"], VHOST_LIMITS) in changed
    return has_limits or identity_of(section, item) in changed
