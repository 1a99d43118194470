"""The differences between a cutover and a rollback: the queues, definitions and links."""

from __future__ import annotations

import secrets
from time import sleep
from typing import Final, Protocol, final
from urllib.parse import SplitResult, quote, unquote

from amqbroker.cli.client import EXIT_DATA, BrokerError, request
from amqbroker.cli.ctl.definitions import exported_definitions
from amqbroker.cli.migration import local
from amqbroker.cli.migration.definitions import topology_of, with_names, without
from amqbroker.cli.migration.link_values import remote_addresses, stream_start, with_local_ends
from amqbroker.cli.migration.links import UPSTREAM, Links, describe, links_in, needs_protection
from amqbroker.cli.migration.queues import Item, Queues, key_of
from amqbroker.cli.migration.rabbitmq import ROLLBACK_USER, SAMPLE_S, RabbitMQ
from amqbroker.management.definitions.rollback import Rollback as AdaptedDefinitions

_NATIVE_HASH: Final = "amqbroker_password_hash"
_PAUSED: Final = "amqbroker_paused"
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

    def definitions(self, vhost: str) -> Item:
        """Return all definitions of the source, for a migration of `vhost` or of everything."""

    def missing_exchange_types(self, definitions: Item) -> set[str]:
        """Return the exchange types for which the destination needs a plugin."""

    def import_definitions(self, definitions: Item, *, dry_run: bool) -> list[str]:
        """Import definitions into the destination, and return warnings."""

    def import_topology(self, definitions: Item) -> None:
        """Import the queues, exchanges and bindings that applications have declared meanwhile."""

    def handle_links(self, links: Links, definitions: Item, moves: bool) -> list[str]:
        """Move the links or prepare their move, and return what remains to be done."""

    def clean_up(self) -> None:
        """Undo the changes that only the shovels needed."""


@final
class Cutover:
    """The direction from RabbitMQ to the local broker."""

    def __init__(self, rabbitmq: RabbitMQ, amqp_url: SplitResult | None) -> None:
        self.amqp_url = rabbitmq.amqp_url(amqp_url)
        self.reader = unquote(self.amqp_url.username or "")
        self._rabbitmq = rabbitmq

    def source_queues(self) -> Queues:
        return self._rabbitmq.queues()

    def destination_queues(self, *, is_first_look: bool = False) -> Queues:
        return local.queues()

    def definitions(self, vhost: str) -> Item:
        document = self._rabbitmq.definitions()
        links, addresses = links_in(document), self._rabbitmq.own_addresses(self.amqp_url)
        document["parameters"] = [
            with_local_ends(item, addresses, vhost) if item in links else item
            for item in document["parameters"]
        ]
        return document

    def missing_exchange_types(self, definitions: Item) -> set[str]:
        return set()

    def import_definitions(self, definitions: Item, *, dry_run: bool) -> list[str]:
        links = links_in(definitions)
        warnings = self._adopt_cluster_name(links, dry_run)
        try:
            result = local.import_definitions(definitions, dry_run=dry_run)
        except BrokerError as error:
            text = with_names(error.plain_explanation, definitions)
            raise BrokerError(error.code, error.exit_code, text) from None
        for lines in (result["notes"], result["losses"]):
            assert isinstance(lines, list), result
            warnings += [with_names(line, definitions) for line in lines]
        warnings += [
            f"{describe(link)} gets resource-cleanup-mode: never in RabbitMQ if it federates an "
            "exchange; the messages of the next few seconds then arrive in both brokers"
            for link in links
            if needs_protection(link)
        ]
        warnings += [
            f"{describe(link)} is paused here until --move-links moves it" for link in links
        ]
        return warnings + _stream_warnings(links)

    def import_topology(self, definitions: Item) -> None:
        local.import_definitions(topology_of(definitions))

    def handle_links(self, links: Links, definitions: Item, moves: bool) -> list[str]:
        found, remarks = links_in(definitions), []
        for link in filter(needs_protection, found):
            try:
                links.protect(link)
            except BrokerError as error:
                if moves:
                    raise
                remarks.append(
                    f"{error.plain_explanation}; deleting this upstream or stopping RabbitMQ would "
                    "lose federated messages"
                )
        if moves:
            links.take_over(found)
            return remarks + _address_doubts(found)
        return remarks + [f"{describe(link)} still runs in RabbitMQ" for link in found]

    def clean_up(self) -> None:
        pass

    def _adopt_cluster_name(self, links: list[Item], dry_run: bool) -> list[str]:
        """Take RabbitMQ's name, after which its queues at the upstreams are named."""
        if all(link["component"] != UPSTREAM for link in links):
            return []
        name = self._rabbitmq.cluster_name()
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
        self._rabbitmq = rabbitmq
        # Only an impersonator may publish messages with the `user_id` of others.
        self._password = ""
        if amqp_url is None or (self.amqp_url != amqp_url and not amqp_url.username):
            self._password = secrets.token_hex(16)
            address = self.amqp_url.netloc.rpartition("@")[2]
            login = f"{ROLLBACK_USER}:{self._password}"
            self.amqp_url = self.amqp_url._replace(netloc=f"{login}@{address}")
        self._has_user = False

    def source_queues(self) -> Queues:
        return local.queues_to_roll_back()

    def destination_queues(self, *, is_first_look: bool = False) -> Queues:
        queues = self._rabbitmq.queues()
        if is_first_look and any(queue.is_empty_stream for queue in queues.values()):
            # A stream is copied again if it is empty, but it also looks so until its first sample.
            sleep(SAMPLE_S)
            return self._rabbitmq.queues()
        return queues

    def definitions(self, vhost: str) -> Item:
        return exported_definitions()

    def missing_exchange_types(self, definitions: Item) -> set[str]:
        used = {item["type"] for item in definitions["exchanges"]}
        return used - self._rabbitmq.exchange_types() - {"x-federation-upstream"}

    def import_definitions(self, definitions: Item, *, dry_run: bool) -> list[str]:
        adapted = self._adapt(definitions)
        document = adapted.document
        warnings = [f"omitted {text}" for text in adapted.omissions] + adapted.schedule_warnings()
        warnings += [
            f"check that RabbitMQ has the plugin {name}" for name in adapted.required_plugins()
        ]
        known = {user.get("name") for user in self._rabbitmq.definitions()["users"]}
        for user in [user for user in document["users"] if _NATIVE_HASH in user]:
            outcome = "needs a new password"
            if user["name"] in known:
                outcome = "keeps its old password and tags"
                document["users"].remove(user)
            warnings.append(f"user '{user['name']}' {outcome}: RabbitMQ cannot read its hash")
        links = links_in(document)
        document["parameters"] = [item for item in document["parameters"] if item not in links]
        warnings += _stream_warnings([link for link in links if not link.get(_PAUSED)])
        if self._password:
            warnings.append(f"the shovels log in to RabbitMQ as a temporary user, {ROLLBACK_USER}")
        if not dry_run:
            self._import(document)
        return warnings

    def import_topology(self, definitions: Item) -> None:
        self._import(topology_of(self._adapt(definitions).document))

    def handle_links(self, links: Links, definitions: Item, moves: bool) -> list[str]:
        found = links_in(self._adapt(definitions).document)
        running = [link for link in found if not link.get(_PAUSED)]
        if moves:
            links.give_back(found, running)
            return _address_doubts(running)
        return [f"{describe(link)} still runs here: use --move-links" for link in running]

    def clean_up(self) -> None:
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
            queue["arguments"].setdefault("x-queue-type", queue["type"])
        return adapted

    def _import(self, document: Item) -> None:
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


def _stream_warnings(links: list[Item]) -> list[str]:
    """Name the shovels whose position is lost, because RabbitMQ neither reports nor accepts one."""
    return [
        f"{describe(link)} reads a stream, and starts again at '{start}' when it is moved, which "
        "repeats or skips messages: set its x-stream-offset first"
        for link in links
        if (start := stream_start(link)) is not None
    ]


def _address_doubts(links: list[Item]) -> list[str]:
    if addresses := ", ".join(remote_addresses(links)):
        return [f"that none of the moved links' addresses leads to the source: {addresses}"]
    return []
