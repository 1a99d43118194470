"""The differences between a cutover and a rollback: the queues, definitions and links."""

import secrets
from collections.abc import Mapping
from time import sleep
from typing import Final, Protocol, final
from urllib.parse import SplitResult, quote, unquote

from amqbroker.console.client import EXIT_DATA, BrokerError, request
from amqbroker.console.definitions import exported_definitions
from amqbroker.exchanges.registry import EXCHANGE_TYPES
from amqbroker.management.definitions.policy_targets import OPERATOR_POLICY
from amqbroker.management.definitions.rollback import Rollback as AdaptedDefinitions
from amqbroker.management.definitions.rollback import has_unreadable_hash
from amqbroker.management.errors import REFUSED
from amqbroker.migration.brokers import local
from amqbroker.migration.brokers.clients import ShovelConnection
from amqbroker.migration.brokers.peers import ConsumerCounts, Peers
from amqbroker.migration.brokers.rabbitmq import ROLLBACK_USER, SAMPLE_S, RabbitMQ
from amqbroker.migration.brokers.record import imported_digests, update_digests
from amqbroker.migration.links.changes import needs_protection
from amqbroker.migration.messages.shovels import ROLLBACK_PREFIX
from amqbroker.migration.objects.definitions import (
    has_unusable_hash,
    sparing_links,
    topology_of,
    with_names,
    without,
    without_inexact_bindings,
)
from amqbroker.migration.objects.imported import LocalChanges, digests_after, identities
from amqbroker.migration.objects.link_values import (
    UPSTREAM,
    describe,
    from_stream_end,
    is_running,
    links_in,
    local_stream,
    stream_start,
    with_local_ends,
)
from amqbroker.migration.objects.policies import PolicyTable
from amqbroker.migration.objects.queues import Item, QueueKey, Queues, key_of
from amqbroker.migration.planning.plan import Plan, name_some
from amqbroker.rabbitmq_versions import OLDEST_VERSION
from amqbroker.transfer.federation.upstreams import UPSTREAM_SET

_FEDERATION_PLUGIN: Final = "rabbitmq_federation"
_EVERYTHING: Final = dict.fromkeys(("configure", "write", "read"), ".*")


class Direction(Protocol):
    """The operations that depend on the direction. All of them raise `BrokerError`."""

    # RabbitMQ's AMQP URI, with credentials.
    amqp_url: SplitResult
    # The user who reads the source's queues; "" if the shovels may read all of them.
    reader: str

    def source_queues(self) -> Queues:
        """Return the queues of the source."""

    def destination_queues(self, *, is_first_look: bool = False) -> Queues:
        """Return the queues of the destination."""

    def with_unlisted_consumers(self, destination_queues: Queues) -> Queues:
        """Add the consumers that the destination reports only over AMQP."""

    def definitions(self, vhost: str) -> Item:
        """Return all definitions of the source, for a migration of `vhost` or of everything."""

    def missing_exchange_types(self, definitions: Item) -> set[str]:
        """Return the exchange types for which the destination needs a plugin."""

    def import_problems(self, definitions: Item) -> list[str]:
        """Return the reasons for a refusal of the import that its dry run would not reveal."""

    def policies_after_import(self, definitions: Item) -> PolicyTable:
        """Return the policies that the destination would have."""

    def import_definitions(self, plan: Plan, *, dry_run: bool) -> list[str]:
        """Import definitions into the destination, and return warnings."""

    def import_topology(self, definitions: Item, *, force: bool) -> None:
        """Import the queues, exchanges, bindings and policies that the source has gained."""

    def links(self, definitions: Item) -> list[Item]:
        """Return the links with the settings that they get at the destination."""

    def destination_definitions(self) -> Item:
        """Return all definitions of the destination."""

    def source_bindings(self) -> list[Item]:
        """Return all bindings of the source."""

    def source_settings(self) -> list[Item]:
        """Return the policies and parameters of the source."""

    def login_problem(self, vhost: str) -> str:
        """Return the reason why the shovels of a virtual host could not reach RabbitMQ, or ""."""

    def source_connections(self) -> list[Item] | None:
        """Return the `vhost`, `name` and `user` of each connection to the source, if known."""

    def source_shovels(self) -> set[ShovelConnection]:
        """Return the shovels that are connected to the source, as far as it reports them."""

    def unroutable_counts(self) -> Mapping[QueueKey, int]:
        """Return the number of unroutable messages of the destination's exchanges, where known."""

    def clean_up(self) -> None:
        """Undo the changes that only the shovels needed."""


@final
class Cutover:
    """The direction from RabbitMQ to the local broker."""

    def __init__(self, rabbitmq: RabbitMQ, amqp_url: SplitResult | None) -> None:
        self.amqp_url = rabbitmq.amqp_url(amqp_url)
        self.reader = unquote(self.amqp_url.username or "")
        self._peers = Peers(rabbitmq)
        self._rabbitmq = rabbitmq

    def source_queues(self) -> Queues:
        return self._rabbitmq.queues()

    def destination_queues(self, *, is_first_look: bool = False) -> Queues:
        return local.queues()

    def with_unlisted_consumers(self, destination_queues: Queues) -> Queues:
        return destination_queues

    def definitions(self, vhost: str) -> Item:
        document = self._rabbitmq.definitions()
        links, addresses = links_in(document), self._rabbitmq.own_addresses(self.amqp_url)
        selected = [link for link in links if vhost in ("", link.get("vhost"))]
        addresses |= self._peers.aliases(selected, addresses)
        document["parameters"] = [
            with_local_ends(item, addresses, vhost) if item in links else item
            for item in document["parameters"]
        ]
        return document

    def missing_exchange_types(self, definitions: Item) -> set[str]:
        return {item.get("type") for item in definitions["exchanges"]} - set(EXCHANGE_TYPES)

    def import_problems(self, definitions: Item) -> list[str]:
        return []

    def policies_after_import(self, definitions: Item) -> PolicyTable:
        here = exported_definitions()
        return PolicyTable.of(here, LocalChanges(imported_digests(), here).spare(definitions)[0])

    def import_definitions(self, plan: Plan, *, dry_run: bool) -> list[str]:
        definitions = without_inexact_bindings(plan.definitions)
        links = links_in(definitions)
        definitions["users"] = [
            user | {"password_hash": ""} if has_unusable_hash(user) else user
            for user in definitions["users"]
        ]
        # The handover creates the shovels that read a local stream, once the stream has its mark.
        definitions["parameters"] = [
            _without_history(item)
            for item in definitions["parameters"]
            if not local_stream(item, plan.source_queues)
        ]
        warnings = self._adopt_cluster_name(links, dry_run)
        warnings += _import_here(definitions, dry_run=dry_run, force=plan.force)
        for item in definitions["parameters"]:
            # The import pauses sets too, but the handover controls their links by upstream.
            if item.get("component") == UPSTREAM_SET and is_running(item) and not dry_run:
                request("resume_link", component=UPSTREAM_SET, **key_of(item)._asdict())
        warnings += [
            f"{describe(link)} gets resource-cleanup-mode: never in RabbitMQ if it federates an "
            "exchange; the messages of the next few seconds then arrive in both brokers"
            for link in links
            if needs_protection(link)
        ]
        if plan.user:
            warnings.append(
                f"user '{plan.user}' is imported too: if it exists only for the migration, delete "
                "it in both brokers after the last run"
            )
        return warnings

    def import_topology(self, definitions: Item, *, force: bool) -> None:
        origin = {key: definitions.get(key, "") for key in ("rabbit_version", "product_name")}
        topology = topology_of(without_inexact_bindings(definitions)) | origin
        _import_here(topology, dry_run=False, force=force)

    def links(self, definitions: Item) -> list[Item]:
        return list(map(_without_history, links_in(definitions)))

    def destination_definitions(self) -> Item:
        return exported_definitions()

    def source_bindings(self) -> list[Item]:
        return self._rabbitmq.bindings()

    def source_settings(self) -> list[Item]:
        return self._rabbitmq.settings()

    def login_problem(self, vhost: str) -> str:
        return self._peers.login_problem(self.amqp_url, vhost)

    def source_connections(self) -> list[Item] | None:
        return self._rabbitmq.connections()

    def source_shovels(self) -> set[ShovelConnection]:
        return self._rabbitmq.shovel_connections()

    def unroutable_counts(self) -> Mapping[QueueKey, int]:
        return local.unroutable_counts()

    def clean_up(self) -> None:
        pass

    def _adopt_cluster_name(self, links: list[Item], dry_run: bool) -> list[str]:
        """Take RabbitMQ's name, after which its queues at the upstreams are named."""
        name = self._rabbitmq.cluster_name()
        if not name or all(link["component"] != UPSTREAM for link in links):
            return []
        if not dry_run:
            request("set_global_parameter", name="cluster_name", value=name)
        return [
            f"this cluster is named '{name}', like RabbitMQ, to take over its federation queues"
        ]


@final
class Rollback:
    """The direction from the local broker to RabbitMQ."""

    def __init__(self, rabbitmq: RabbitMQ, amqp_url: SplitResult | None) -> None:
        self.amqp_url = rabbitmq.amqp_url(amqp_url)
        self.reader = ""
        self._given_url = self.amqp_url
        self._rabbitmq = rabbitmq
        # Only an impersonator may publish messages with the `user_id` of others.
        self._password = ""
        if amqp_url is None or (self.amqp_url != amqp_url and not amqp_url.username):
            self._password = secrets.token_hex(16)
            address = self.amqp_url.netloc.rpartition("@")[2]
            login = f"{ROLLBACK_USER}:{self._password}"
            self.amqp_url = self.amqp_url._replace(netloc=f"{login}@{address}")
        self._has_user = False
        self._consumers = ConsumerCounts(self.amqp_url)

    def source_queues(self) -> Queues:
        return local.queues_to_roll_back()

    def destination_queues(self, *, is_first_look: bool = False) -> Queues:
        queues = self._rabbitmq.queues()
        if is_first_look and any(queue.is_empty_stream for queue in queues.values()):
            # A stream is copied again if it is empty, but it also looks so until its first sample.
            sleep(SAMPLE_S)
            return self._rabbitmq.queues()
        return queues

    def with_unlisted_consumers(self, destination_queues: Queues) -> Queues:
        return self._consumers.add_to(destination_queues)

    def definitions(self, vhost: str) -> Item:
        return exported_definitions()

    def missing_exchange_types(self, definitions: Item) -> set[str]:
        used = {item["type"] for item in definitions["exchanges"]}
        return used - self._rabbitmq.exchange_types() - {"x-federation-upstream"}

    def import_problems(self, definitions: Item) -> list[str]:
        problems = []
        if self._rabbitmq.version < OLDEST_VERSION:
            oldest = ".".join(map(str, OLDEST_VERSION))
            problems.append(f"the definitions that it accepts are known only from {oldest} on")
        needed = self._adapt(definitions).required_plugins()
        if _FEDERATION_PLUGIN in needed and self._rabbitmq.lacks_plugin(_FEDERATION_PLUGIN):
            problems.append(f"the definitions use federation; enable {_FEDERATION_PLUGIN}")
        return problems

    def policies_after_import(self, definitions: Item) -> PolicyTable:
        imported = self._rabbitmq.with_actual_targets(self._adapt(definitions).document)
        return PolicyTable.of(self._rabbitmq.definitions(), imported)

    def import_definitions(self, plan: Plan, *, dry_run: bool) -> list[str]:
        adapted = self._adapt(plan.definitions)
        document = adapted.document
        warnings = [f"omitted {text}" for text in adapted.omissions] + adapted.schedule_warnings()
        warnings += [
            f"check that RabbitMQ has the plugin {name}" for name in adapted.required_plugins()
        ]
        known = {user.get("name") for user in self._rabbitmq.definitions()["users"]}
        version = self._rabbitmq.version
        for user in [user for user in document["users"] if has_unreadable_hash(user, version)]:
            outcome = "needs a new password"
            if user["name"] in known:
                outcome = "keeps its old password and tags"
                document["users"].remove(user)
            warnings.append(f"user '{user['name']}' {outcome}: RabbitMQ cannot read its hash")
        links = links_in(document)
        document["parameters"] = [item for item in document["parameters"] if item not in links]
        if self._password:
            warnings.append(f"the shovels log in to RabbitMQ as a temporary user, {ROLLBACK_USER}")
        warnings += _federation_warnings(plan)
        if not dry_run:
            self._import(document)
            # RabbitMQ now has the local changes of these entries, so the next cutover follows it.
            update_digests({}, identities(document) | identities({"parameters": links}))
        return warnings

    def import_topology(self, definitions: Item, *, force: bool) -> None:
        self._import(topology_of(self._adapt(definitions).document))

    def links(self, definitions: Item) -> list[Item]:
        return list(map(_without_history, links_in(self._adapt(definitions).document)))

    def destination_definitions(self) -> Item:
        return self._rabbitmq.definitions()

    def source_bindings(self) -> list[Item]:
        return local.bindings()

    def source_settings(self) -> list[Item]:
        return local.settings()

    def login_problem(self, vhost: str) -> str:
        problem = Peers(self._rabbitmq).login_problem(self._given_url, vhost)
        # The import creates the virtual host and the permissions.
        return "" if problem.startswith("NOT_ALLOWED") else problem

    def source_connections(self) -> list[Item]:
        return local.rows("list_connections", columns=["vhost", "name", "user"])

    def source_shovels(self) -> set[ShovelConnection]:
        return local.shovel_connections()

    def unroutable_counts(self) -> Mapping[QueueKey, int]:
        return {}

    def clean_up(self) -> None:
        self._consumers.stop()
        if self._has_user:
            self._rabbitmq.send("DELETE", f"users/{ROLLBACK_USER}")

    def _adapt(self, definitions: Item) -> AdaptedDefinitions:
        missing = self.missing_exchange_types(definitions)
        exchanges = {key_of(item) for item in definitions["exchanges"] if item["type"] in missing}
        adapted = AdaptedDefinitions(without(definitions, set(), exchanges), self._rabbitmq.version)
        adapted.omissions += [
            f"exchange '{key.name}' in vhost '{key.vhost}', whose type needs a plugin"
            for key in sorted(exchanges)
        ]
        for queue in adapted.document["queues"]:
            # RabbitMQ would use the default type of the virtual host.
            queue["arguments"].setdefault("x-queue-type", "classic")
        return adapted

    def _import(self, document: Item) -> None:
        document = sparing_links(without_inexact_bindings(document), self._rabbitmq.definitions())
        try:
            self._rabbitmq.send("POST", "definitions", document)
        except BrokerError as error:
            if error.exit_code != EXIT_DATA:
                raise
            text = f"{error.text}; --dry-run lists the plugins that RabbitMQ needs"
            raise BrokerError(error.code, error.exit_code, text) from None
        if self._password:
            user = {"password": self._password, "tags": "impersonator"}
            if not self._has_user:
                self._rabbitmq.send("PUT", f"users/{ROLLBACK_USER}", user)
            self._has_user = True
            for vhost in document["vhosts"]:
                path = f"permissions/{quote(vhost['name'], safe='')}/{ROLLBACK_USER}"
                self._rabbitmq.send("PUT", path, _EVERYTHING)


def _refuse_losses(definitions: Item, here: Item) -> None:
    """Raise BrokerError if the policies of an import would destroy stored messages."""
    vhosts = {each["name"] for each in here["vhosts"]}
    origin = ("rabbit_version", "product_name")
    document: Item = {key: definitions[key] for key in origin if key in definitions}
    for section in ("policies", "parameters"):
        document[section] = [
            item
            for item in definitions.get(section, [])
            if item.get("vhost") in vhosts and item.get("component") in (None, OPERATOR_POLICY)
        ]
    try:
        losses = local.import_losses(document)
    except BrokerError as error:
        if error.exit_code != EXIT_DATA:
            raise
        # The import reports invalid entries, with their names.
        return
    if losses:
        queues = name_some([QueueKey(row["vhost"], row["name"]) for row in losses])
        text = f"the source's policies would destroy messages that are stored here, in {queues}"
        raise BrokerError(REFUSED, EXIT_DATA, f"{text}: consume them first, or use --force")


def _import_here(definitions: Item, *, dry_run: bool, force: bool) -> list[str]:
    """Import all entries that the operator has not changed here, and return warnings."""
    here = exported_definitions()
    spared, kept = LocalChanges(imported_digests(), here).spare(definitions)
    if not force:
        _refuse_losses(spared, here)
    try:
        result = local.import_definitions(spared, dry_run=dry_run)
    except BrokerError as error:
        text = with_names(error.plain_explanation, spared)
        raise BrokerError(error.code, error.exit_code, text) from None
    if not dry_run:
        update_digests(digests_after(spared, exported_definitions()))
    warnings = [with_names(line, definitions) for line in kept]
    for lines in (result["notes"], result["losses"]):
        assert isinstance(lines, list), result
        warnings += [with_names(line, spared) for line in lines]
    return warnings


def _federation_warnings(plan: Plan) -> list[str]:
    policies = PolicyTable(plan.definitions.get("policies", []), [])
    vhosts = {
        key.vhost
        for key in plan.source_queues
        for option in policies.exchange_definition(key._replace(name=ROLLBACK_PREFIX + key.name))
        if option.startswith("federation-")
    }
    return [
        f"a policy in vhost '{vhost}' also federates the exchanges '{ROLLBACK_PREFIX}QUEUE', which "
        f"leaves unused queues at its upstreams: start its pattern with ^(?!{ROLLBACK_PREFIX})"
        for vhost in sorted(vhosts)
    ]


def _without_history(link: Item) -> Item:
    """Keep the copy of a stream shovel from repeating the work of the original."""
    return link if stream_start(link) is None else from_stream_end(link)
