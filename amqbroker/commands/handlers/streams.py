"""Control commands for the offsets that streams store for consumer names."""

from collections.abc import Sequence
from typing import final

from amqbroker.commands.registry import Commands, On, Result, Rows
from amqbroker.management.streams import STREAM_OFFSETS, delete_offset, find_stream, set_offset
from amqbroker.server.loop.runner import Runner


@final
class StreamCommands:
    """The commands for streams. A change is reported once all in-sync replicas have stored it."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        commands.add(On.ALL_NODES, self.list_stream_offsets)
        commands.add(On.LEADER, self.set_stream_offset)
        commands.add(On.LEADER, self.delete_stream_offset)

    async def list_stream_offsets(
        self, vhost: str = "", name: str = "", columns: Sequence[str] = ()
    ) -> Rows:
        """List the consumer names of the stream `name`, or of all streams that have a leader."""
        broker = self._runner.node.broker
        if name:
            # This fails on every node but the leader, and so the command fails if there is none.
            find_stream(broker, vhost, name)
        chosen = STREAM_OFFSETS.resolve_columns(list(columns))
        return Rows(chosen, STREAM_OFFSETS.rows(broker, chosen, vhost, [name] if name else None))

    async def set_stream_offset(
        self, vhost: str, name: str, consumer_name: str, offset: object
    ) -> Result:
        """Set the offset at which the next consumer with this name starts."""
        number, position = self._runner.administer(
            lambda broker: set_offset(broker, vhost, name, consumer_name, offset)
        )
        await self._runner.wait_durable(position)
        return {"offset": number}

    async def delete_stream_offset(self, vhost: str, name: str, consumer_name: str) -> Result:
        """Forget a consumer name."""
        position = self._runner.administer(
            lambda broker: delete_offset(broker, vhost, name, consumer_name)
        )
        await self._runner.wait_durable(position)
        return {}
