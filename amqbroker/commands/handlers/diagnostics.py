"""Troubleshooting commands: queues needing attention, blocked groups, unacknowledged messages."""

import time
from collections.abc import Sequence
from typing import Final, final

from amqbroker.commands.findings import current_conditions, current_findings
from amqbroker.commands.handlers.plaintext import plaintext_nodes
from amqbroker.commands.handlers.queues import checked_count
from amqbroker.commands.handlers.remote_guest import admits_remote_guest
from amqbroker.commands.registry import Commands, On, Rows
from amqbroker.commands.searching import run_search
from amqbroker.core.broker import Broker
from amqbroker.management.actions import find_queue
from amqbroker.management.findings import clients, kinds, report
from amqbroker.management.findings.certificates import certificate_findings
from amqbroker.management.findings.disk_health import DiskHealth
from amqbroker.management.findings.extended import ExtendedFindings
from amqbroker.management.lookup import find_vhost
from amqbroker.management.search.collectors import FirstMatches, Match
from amqbroker.management.search.results import holder_of
from amqbroker.management.search.walk import Search
from amqbroker.queues.state_names import UNACKNOWLEDGED
from amqbroker.queues.waiting.public import blocked_groups
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import collect
from amqbroker.transfer.selection import Selection
from amqbroker.wire.addresses import split_address

UNACKNOWLEDGED_COLUMNS: Final = (
    *("consumer_tag", "channel_name", "age_s", "redelivered", "exchange", "routing_key"),
    "payload_bytes",
)
BLOCKED_GROUP_COLUMNS: Final = ("group", "messages_blocked")


@final
class DiagnosticCommands:
    """The troubleshooting commands."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self._commands = commands
        commands.add(On.ALL_NODES, self.list_findings)
        commands.add(On.ALL_NODES, self.list_client_problems)
        commands.add(On.LEADER, self.list_unacknowledged)
        commands.add(On.LEADER, self.list_blocked_groups)

    async def list_findings(
        self,
        vhost: str = "",
        disk: bool = False,
        vhosts: Sequence[str] = (),
        name: str | None = None,
        extended: bool = False,
    ) -> Rows:
        """List the queues of this node that need attention.

        `disk` adds the findings about the node itself. `vhosts` selects several virtual hosts.
        `name` selects the queue and the exchange of that name in `vhost`. `extended` adds the
        notes, and the columns that a caller needs to recognize them.
        """
        broker = self._runner.node.broker
        names = {find_vhost(broker, vhost).name} if vhost else set(vhosts)
        wanted = list(report.QUEUE_KINDS)
        if not await self._should_report_unreplicated():
            wanted.remove(kinds.UNREPLICATED)
        findings = await current_findings(broker)
        if name is not None:
            rows = report.drop_findings(broker, names, name=name)
            if queue := find_vhost(broker, vhost).queues.get(name):
                rows += findings.rows_of(queue, wanted) + DiskHealth(broker).finding_rows([queue])
        else:
            rows = findings.rows(names, wanted)
        if disk and name is None:
            chosen = (each for each in broker.vhosts.values() if not names or each.name in names)
            queues = (queue for each in chosen for queue in each.queues.values())
            rows += DiskHealth(broker).finding_rows(queues) + report.drop_findings(broker, names)
            rows += certificate_findings(broker, time.time())
            for node, reason in (await plaintext_nodes(broker, self._commands)).items():
                rows.append([kinds.PLAINTEXT, "", node, 1, 0.0, 0.0, reason, "", ""])
            if await admits_remote_guest(broker):
                rows.append([kinds.REMOTE_GUEST, "", broker.name, 1, *kinds.NO_DETAILS])
            rows += await self._outages()
        more = ExtendedFindings(broker, names, name, notes=extended)
        if disk:
            await collect(more.gather())
        columns = [*kinds.COLUMNS, *(kinds.EXTENSIONS if extended else ())]
        found = await collect(more.added_to(rows))
        return Rows(columns, ([each[column] for column in columns] for each in found))

    async def list_client_problems(
        self,
        vhost: str = "",
        vhosts: Sequence[str] = (),
        name: str | None = None,
        user: str = "",
        extended: bool = False,
    ) -> Rows:
        """List the recent problems of clients. The selection is that of `list_findings`.

        Refused logins belong to no virtual host. `user` selects those of one user. `extended` adds
        the column `latest_ms`.
        """
        broker = self._runner.node.broker
        names = [find_vhost(broker, vhost).name] if vhost else vhosts or broker.vhosts
        found = clients.ClientFindings(broker, name, user)
        await collect(map(found.inspect, [None, *filter(None, map(broker.vhosts.get, names))]))
        width, rows = None if extended else -1, await collect(found.rows())
        return Rows(list(clients.COLUMNS[:width]), (row[:width] for row in rows))

    async def _outages(self) -> list[report.Row]:
        """Return the findings about conditions that stop a node's publishers, queues or
        failover.
        """
        broker = self._runner.node.broker
        ping = await self._commands.run_locally("ping", {})
        status = await self._commands.run_locally("cluster_status", {})
        assert isinstance(ping, dict), ping
        assert isinstance(status, dict), status
        members = status["members"]
        assert isinstance(members, list), members
        found = [
            (kinds.ALARM, broker.name, broker.alarms.memory_is_low, "memory is low"),
            (kinds.ALARM, broker.name, broker.alarms.is_disk_low_or_full(), "disk space is low"),
            (kinds.JOURNAL_FAILED, broker.name, bool(ping["fault"]), ""),
            (kinds.ZOOKEEPER_UNREACHABLE, broker.name, not status["coordinator_answers"], ""),
            *[(kind, broker.name, 1, text) for kind, _, text in current_conditions(broker)],
            *[(kinds.QUEUES_DOWN, each["name"], each["leaderless"], "") for each in members],
        ]
        return [
            [kind, "", node, int(count), 0.0, 0.0, reason, "", ""]
            for kind, node, count, reason in found
            if count
        ]

    async def _should_report_unreplicated(self) -> bool:
        """Return whether the cluster has other nodes that could hold replicas."""
        if self._runner.node.broker.cluster is None:
            return False
        status = await self._commands.run_locally("cluster_status", {})
        assert isinstance(status, dict), status
        members = status["members"]
        return isinstance(members, list) and len(members) > 1

    async def list_blocked_groups(self, vhost: str, name: str, count: int = 100) -> Rows:
        """List a queue's message groups that have blocked messages, those with the most first."""
        broker = self._runner.node.broker
        queue = find_queue(broker, vhost, name)
        groups = blocked_groups(queue, checked_count(count))
        return Rows(list(BLOCKED_GROUP_COLUMNS), iter([[key, size] for key, size in groups]))

    async def list_unacknowledged(self, vhost: str, name: str, count: int = 100) -> Rows:
        """List the oldest unacknowledged messages of a queue."""
        broker = self._runner.node.broker
        queue = find_queue(broker, vhost, name)
        selection, first = Selection({"state": UNACKNOWLEDGED}), FirstMatches(checked_count(count))
        await run_search(self._runner, Search(broker, queue, selection, first))
        rows = (_unacknowledged_row(broker, match) for match in first.matches)
        return Rows(list(UNACKNOWLEDGED_COLUMNS), rows)


def _unacknowledged_row(broker: Broker, match: Match) -> list[object]:
    """Return the row that describes an unacknowledged message."""
    holder, message = holder_of(broker, match) or {}, match.message
    return [
        *(holder.get("consumer_tag") or "", holder.get("channel", ""), holder.get("held_s")),
        *(match.redelivered, *split_address(message.address), len(message.body)),
    ]
