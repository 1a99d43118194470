"""Commands that list, restart, pause and resume shovels and federation links."""

from collections.abc import Iterable, Sequence
from typing import final

import anyio.lowlevel

from amqbroker.commands.audit import Subject
from amqbroker.commands.registry import Commands, On, Result, Rows, next_rows
from amqbroker.management import links, parameters
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.queues.state_names import STATES
from amqbroker.queues.states import count_in
from amqbroker.server.loop.runner import Runner
from amqbroker.transfer.relay.spec import LinkSpec


@final
class LinkCommands:
    """The commands for links. `set_parameter` and `clear_parameter` create and delete them."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self._commands = commands
        self._broker = runner.node.broker
        self._relay = runner.node.relay
        commands.add(On.LOCAL_NODE, self.list_links)
        commands.add(On.ALL_NODES, self.list_link_reports)
        commands.add(On.ALL_NODES, self.list_delay_queues)
        commands.add(On.ALL_NODES, self.restart_shovel, subject=Subject.LINK)
        commands.add(On.ALL_NODES, self.restart_federation_link, subject=Subject.LINK)
        commands.add(On.CONTROLLER, self.pause_link, subject=Subject.LINK)
        commands.add(On.CONTROLLER, self.resume_link, subject=Subject.LINK)

    async def list_links(self, vhost: str = "", kind: str = "") -> Rows:
        """List the links of the whole cluster, optionally only those of one kind."""
        specs = links.defined_links(self._broker, self._relay, vhost, kind)
        if not specs:
            return _table([])
        response = await self._commands.run("list_link_reports", {"vhost": vhost, "kind": kind})
        assert isinstance(response, Rows), response
        reports: list[links.Row] = []
        while rows := next_rows(response):
            reports.extend(dict(zip(response.columns, row, strict=True)) for row in rows)
            await anyio.lowlevel.checkpoint()
        return _table(links.merged_rows(self._broker, self._relay, specs, reports))

    async def list_link_reports(
        self,
        vhost: str = "",
        columns: Sequence[str] = (),
        kind: str = "",
    ) -> Rows:
        """List the links that this node reports."""
        for column in columns:
            if column not in links.COLUMNS:
                raise ManagementError(BAD_ARGUMENT, f"links have no column '{column}'")
        # `list_links` asks for all columns, and the metrics select some.
        rows = links.local_rows(self._broker, self._relay, vhost, not columns, kind)
        return _table(rows, columns or links.COLUMNS)

    async def list_delay_queues(self, only_vhost: str = "") -> Rows:
        """List the delay queues that this node leads, from which a shovel can take messages."""
        vhosts = self._broker.vhosts
        rows: list[list[object]] = [
            [
                vhost.name,
                queue.name,
                exchange,
                queue.ready_count(),
                sum(count_in(queue, s) for s in STATES),
                ttl_ms,
                self._broker.name,
            ]
            for vhost in filter(None, map(vhosts.get, [only_vhost] if only_vhost else vhosts))
            for (exchange, ttl_ms), queue in vhost.delay_queues.items()
            if queue.is_served()
        ]
        columns = ["vhost", "name", "exchange", "messages_ready", "messages", "ttl_ms", "node"]
        return Rows(columns, iter(rows))

    async def restart_shovel(self, vhost: str, name: str) -> Result:
        """Reconnect both ends of a shovel."""
        return self._restart(links.find_shovel(self._broker, self._relay, vhost, name))

    async def restart_federation_link(self, link_id: str, vhost: str = "") -> Result:
        """Reconnect both ends of a federation link."""
        return self._restart(links.find_federation_link(self._broker, self._relay, vhost, link_id))

    async def pause_link(self, vhost: str, component: str, name: str) -> Result:
        """Stop the links that a parameter defines, until `resume_link`."""
        return await self._set_paused(vhost, component, name, True, "")

    async def resume_link(self, vhost: str, component: str, name: str, author: str = "") -> Result:
        """Validate a paused parameter and start its links."""
        return await self._set_paused(vhost, component, name, False, author)

    def _restart(self, spec: LinkSpec) -> Result:
        return {
            "restarted": int(self._runner.administer(lambda _: links.restart(self._relay, spec)))
        }

    async def _set_paused(
        self, vhost: str, component: str, name: str, is_paused: bool, author: str
    ) -> Result:
        position = self._runner.administer(
            lambda broker: parameters.set_paused(broker, vhost, component, name, is_paused, author)
        )
        await self._runner.wait_durable(position)
        return {}


def _table(rows: Iterable[links.Row], columns: Sequence[str] = links.COLUMNS) -> Rows:
    return Rows(list(columns), ([row[column] for column in columns] for row in rows))
