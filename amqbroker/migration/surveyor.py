"""Collects the facts about both brokers, restricted to the virtual hosts of a run."""

from collections import Counter
from dataclasses import replace
from typing import final

from amqbroker.console.client import EXIT_USAGE, BrokerError
from amqbroker.migration.brokers.clients import ShovelConnection, is_local_end
from amqbroker.migration.brokers.peers import may_read_remote_stream
from amqbroker.migration.brokers.rabbitmq import RabbitMQ
from amqbroker.migration.brokers.record import (
    STANDING,
    Record,
)
from amqbroker.migration.directions import Direction
from amqbroker.migration.messages.shovels import PROBE_PREFIX, Shovels
from amqbroker.migration.objects.definitions import (
    select_definitions,
    with_actual_queues,
)
from amqbroker.migration.objects.link_values import from_stream_end, running_links
from amqbroker.migration.objects.queues import Item, QueueKey, Queues, key_of
from amqbroker.migration.objects.routes import Route, routes_of
from amqbroker.migration.options import Options
from amqbroker.migration.planning.plan import Plan
from amqbroker.migration.planning.safety import Survey
from amqbroker.migration.settings import Settings, settings_of
from amqbroker.rabbitmq_versions import HAS_TRANSIENT_QUEUES


@final
class Surveyor:
    """A read-only view of both brokers. Its methods raise `BrokerError`."""

    def __init__(
        self,
        rabbitmq: RabbitMQ,
        direction: Direction,
        shovels: Shovels,
        record: Record,
        options: Options,
    ) -> None:
        self._rabbitmq = rabbitmq
        self._direction = direction
        self._shovels = shovels
        self._record = record
        self._options = options
        self._connected_shovels: set[ShovelConnection] = set()

    def find_connected_shovels(self) -> None:
        """Look for the shovels of other brokers. This can take seconds, so surveys reuse it."""
        self._connected_shovels = self._direction.source_shovels()

    def make_plan(self, *, is_first_look: bool = False) -> Plan:
        """Read the queues and definitions of both brokers."""
        direction, vhost = self._direction, self._options.vhost
        destination_queues = direction.destination_queues(is_first_look=is_first_look)
        # Export the definitions last, so that they include every listed queue and binding.
        queues, routes = self.source_queues(), self.source_routes()
        document = direction.definitions(vhost)
        definitions = select_definitions(document, vhost)
        if vhost and not definitions["vhosts"]:
            source = "this broker" if self._options.rollback else self._rabbitmq
            raise BrokerError("bad-argument", EXIT_USAGE, f"{source} has no virtual host '{vhost}'")
        users = {user.get("name") for user in document["users"]}
        return Plan(
            definitions=with_actual_queues(definitions, queues),
            source_queues=queues,
            destination_queues=destination_queues,
            # The permissions of a user from an external back end are unknown.
            user=direction.reader if direction.reader in users else "",
            missing_types=direction.missing_exchange_types(definitions),
            routes=routes,
            other_links=[
                link for link in running_links(document) if vhost not in ("", link.get("vhost"))
            ],
            keeps_transient_queues=not self._options.rollback
            or HAS_TRANSIENT_QUEUES.has(self._rabbitmq.version),
            force=self._options.force,
            follow=self._options.follow,
            clients_stopped=self._options.clients_stopped,
        )

    def survey(self, plan: Plan) -> Survey:
        """Collect the facts for the classification."""
        vhost = self._options.vhost
        destination = select_definitions(self._direction.destination_definitions(), vhost)
        clients = Counter(row["vhost"] for row in self.source_clients() or [])
        if not self._options.rollback:
            clients -= Counter(each for each, _ in self._shovels.statuses())
        return Survey(
            plan=plan,
            is_rollback=self._options.rollback,
            vhost=vhost,
            destination_definitions=with_actual_queues(destination, {}),
            rabbitmq_version=self._rabbitmq.version,
            rabbitmq_shovels=self._rabbitmq.shovels(),
            has_statistics=self._rabbitmq.has_statistics(),
            has_cluster_name=self._options.rollback or bool(self._rabbitmq.cluster_name()),
            delayed_counts=self.delayed_in_rabbitmq(),
            connected_shovels=self._connected_shovels,
            client_counts=clients,
            import_problems=self._direction.import_problems(plan.definitions),
            reversed_vhosts=self._shovels.reversed_vhosts(
                dict(self._record.items(STANDING, vhost))
            ),
            rabbitmq_parameters=self._rabbitmq.parameters(),
            rabbitmq_objects=self._rabbitmq.objects(),
        )

    def ask_peers(self, survey: Survey, *, checks_logins: bool) -> Survey:
        """Add the facts that need AMQP connections."""
        plan = survey.plan
        vhosts = {key.vhost for key in plan.source_queues if checks_logins and plan.may_read(key)}
        problems = {vhost: self._direction.login_problem(vhost) for vhost in vhosts}
        shovels = list(filter(may_read_remote_stream, running_links(plan.definitions)))
        for shovel in shovels:
            # Without an offset, the copy would skip messages whenever it subscribes again.
            shovel.update(from_stream_end(shovel))
        return replace(
            survey,
            login_problems={vhost: text for vhost, text in problems.items() if text},
            remote_stream_shovels=set(map(key_of, shovels)),
        )

    def source_clients(self) -> list[Item] | None:
        """Return the connections, without those of links inside the broker, or None if unknown."""
        rows = self._direction.source_connections()
        return rows and [
            row
            for row in rows
            if self._options.vhost in ("", row.get("vhost")) and not is_local_end(row)
        ]

    def source_queues(self) -> Queues:
        """Return the queues, without the migration's own."""
        return {
            key: queue
            for key, queue in self._direction.source_queues().items()
            if self._options.vhost in ("", key.vhost) and not key.name.startswith(PROBE_PREFIX)
        }

    def source_settings(self) -> Settings:
        """Return the policies and parameters."""
        return settings_of(self._direction.source_settings(), self._options.vhost)

    def source_routes(self) -> set[Route]:
        """Return the bindings."""
        routes = routes_of(self._direction.source_bindings())
        return {route for route in routes if self._options.vhost in ("", route.exchange.vhost)}

    def delayed_in_rabbitmq(self) -> dict[QueueKey, int | None]:
        """Return the number of messages in RabbitMQ's delayed exchanges, except in a rollback."""
        counts = {} if self._options.rollback else self._rabbitmq.delayed_counts()
        return {key: n for key, n in counts.items() if self._options.vhost in ("", key.vhost)}
