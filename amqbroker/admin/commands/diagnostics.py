"""Commands that help an operator who looks for a fault: queues that need attention, blocked groups,
and messages that consumers have and do not acknowledge."""

from __future__ import annotations

from typing import Final, final

import anyio.lowlevel

from amqbroker.admin.commands.queues import checked_count
from amqbroker.admin.registry import Commands, On, Rows
from amqbroker.cluster.replication.critical_queues import has_one_copy
from amqbroker.core.broker import Broker
from amqbroker.management import findings
from amqbroker.management.actions import find_queue
from amqbroker.management.findings import Findings
from amqbroker.management.listing import channel_name
from amqbroker.management.lookup import find_vhost
from amqbroker.queues import states
from amqbroker.queues.entry import QueueEntry
from amqbroker.server.runner import Runner
from amqbroker.sessions.consumer import ChannelConsumer

# So many queues, or channels, are looked at before clients have their turn.
AT_ONCE: Final = 100
UNACKNOWLEDGED: Final = (
    *("consumer_tag", "channel_name", "age_s", "redelivered", "exchange", "routing_key"),
    "payload_bytes",
)
BLOCKED_GROUPS: Final = ("group", "messages_blocked")
UNREPLICATED_SINCE: Final = 4


@final
class DiagnosticCommands:
    """The commands of one broker."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self._commands = commands
        commands.add(On.ALL_NODES, self.list_findings)
        commands.add(On.LEADER, self.list_unacknowledged)
        commands.add(On.LEADER, self.list_blocked_groups, since=4)

    async def list_findings(self, vhost: str = "") -> Rows:
        """List the queues of this node that need attention."""
        broker = self._runner.node.broker
        vhosts = [find_vhost(broker, vhost)] if vhost else list(broker.vhosts.values())
        queues = [queue for each in vhosts for queue in each.queues.values()]
        found = Findings(broker, has_one_copy if await self._wants_replicas() else None)
        for place, queue in enumerate(queues):
            found.look(queue)
            if place % AT_ONCE == AT_ONCE - 1:
                await anyio.lowlevel.checkpoint()
        return Rows(list(findings.COLUMNS), iter(found.rows()))

    async def _wants_replicas(self) -> bool:
        """Whether queues without replicas are worth a finding. The page of an older node cannot
        show that finding, and may be the one that asks."""
        others = self._runner.node.broker.others
        if others is None or others.lacks_release(UNREPLICATED_SINCE):
            return False
        status = await self._commands.run_here("cluster_status", {})
        assert isinstance(status, dict), status
        members = status["members"]
        return isinstance(members, list) and len(members) > 1

    async def list_blocked_groups(self, vhost: str, name: str, count: int = 100) -> Rows:
        """List the groups of a queue that have blocked messages, the largest first."""
        broker = self._runner.node.broker
        queue = find_queue(broker, vhost, name)
        groups = states.blocked_groups(queue, checked_count(count))
        return Rows(list(BLOCKED_GROUPS), iter([[key, size] for key, size in groups]))

    async def list_unacknowledged(self, vhost: str, name: str, count: int = 100) -> Rows:
        """List the oldest messages of a queue that somebody has and did not acknowledge yet."""
        broker = self._runner.node.broker
        queue = find_queue(broker, vhost, name)
        held: list[QueueEntry] = []
        for place, holder in enumerate(broker.holders() if queue.unacked_count else []):
            held += [
                entry for entry in states.unacknowledged_of(holder) if entry.line.queue is queue
            ]
            if place % AT_ONCE == AT_ONCE - 1:
                await anyio.lowlevel.checkpoint()
        held.sort(key=_index_of)
        rows = [_row(broker, entry) for entry in held[:count]]
        return Rows(list(UNACKNOWLEDGED), iter(rows))


def _index_of(entry: QueueEntry) -> int:
    return int(entry.index)


def _row(broker: Broker, entry: QueueEntry) -> list[object]:
    """Describe a message in the columns UNACKNOWLEDGED."""
    consumer, message = entry.consumer, entry.message
    row: list[object] = [consumer.tag if consumer else "", "", None, entry.redelivered]
    if isinstance(consumer, ChannelConsumer):
        channel = consumer.channel
        age = channel.deliveries.age(broker.now, entry.delivery_tag) if channel.deliveries else 0.0
        row[1:3] = channel_name(channel), age
    if message.is_absent():
        # It is only on disk until somebody needs it again.
        return [*row, None, None, None]
    end = 1 + message.address[0]
    names = (message.address[1:end], message.address[end + 1 :])
    return [*row, *[name.decode("utf-8", "surrogateescape") for name in names], len(message.body)]
