"""Commands that declare, bind and delete objects by executing the corresponding AMQP methods.

If `user` is given, that user's permissions apply.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Annotated, cast, final

from pamqp.base import Frame

from amqbroker.commands.audit import Subject
from amqbroker.commands.cleanup import wait_for_deletion
from amqbroker.commands.registry import RESOLVE_NODE, Commands, On, Result, Rows, next_rows
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.encoding import exchange_key
from amqbroker.core.names import strip_line_ends
from amqbroker.core.topology.partitions import nonempty_partition_error, partitions_of
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Destination
from amqbroker.management.access.users import find_user
from amqbroker.management.errors import (
    BAD_ARGUMENT,
    REFUSED,
    ManagementError,
    invalid_request_error,
)
from amqbroker.management.listed_bindings import ListedBindings
from amqbroker.management.lookup import find_vhost
from amqbroker.management.session import Session, queue_down_reason
from amqbroker.management.values import arguments_error
from amqbroker.runtime.scheduler import (
    MustWait,
)
from amqbroker.server.loop.runner import Runner
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from pamqp.common import Arguments as FieldTable


@final
class TopologyCommands:
    """The commands for declaring queues and exchanges and for managing bindings."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self._commands = commands
        commands.add(On.CONTROLLER, self.declare_queue, subject=Subject.QUEUE)
        commands.add(On.CONTROLLER, self.declare_exchange, subject=Subject.EXCHANGE)
        commands.add(On.CONTROLLER, self.delete_exchange, subject=Subject.EXCHANGE)
        commands.add(On.CONTROLLER, self.bind, subject=Subject.BINDING)
        commands.add(On.CONTROLLER, self.unbind, subject=Subject.BINDING)

    async def declare_queue(
        self,
        vhost: str,
        name: str,
        durable: bool = True,
        auto_delete: bool = False,
        arguments: Mapping[str, object] = {},
        user: str = "",
        node: Annotated[str, RESOLVE_NODE] = "",
    ) -> Result:
        """Declare a queue. In a cluster, place it as if a client of `node` had declared it."""
        if not strip_line_ends(name):
            raise ManagementError(BAD_ARGUMENT, "a queue must have a name")
        frame = m.QueueDeclare(
            queue=name,
            durable=durable,
            auto_delete=auto_delete,
            arguments=_checked_field_table(arguments),
        )
        return await self._execute(frame, vhost, user, node)

    async def declare_exchange(
        self,
        vhost: str,
        name: str,
        type: str,
        durable: bool = True,
        auto_delete: bool = False,
        internal: bool = False,
        arguments: Mapping[str, object] = {},
        user: str = "",
    ) -> Result:
        """Create an exchange, or check that an equivalent one exists."""
        frame = m.ExchangeDeclare(
            exchange=name,
            exchange_type=type,
            durable=durable,
            auto_delete=auto_delete,
            internal=internal,
            arguments=_checked_field_table(arguments),
        )
        return await self._execute(frame, vhost, user)

    async def delete_exchange(
        self, vhost: str, name: str, if_unused: bool = False, user: str = ""
    ) -> Result:
        """Delete an exchange if it exists."""
        frame = m.ExchangeDelete(exchange=name, if_unused=if_unused)
        execute = self._action_for(frame, vhost, user)
        name = strip_line_ends(name)
        await self._check_remote_partitions(vhost, name)

        def start(broker: Broker) -> Awaitable[None]:
            try:
                return self._runner.wait_durable(execute(broker))
            except MustWait:
                # A job has taken over. Repeating the method would check the permission again.
                exchanges = broker.vhosts[vhost].exchanges
                exchange, key = exchanges[name], exchange_key(vhost, name)
                return wait_for_deletion(self._runner, key, lambda: exchanges.get(name) is exchange)

        completion = await self._runner.administer_across_turns(start)
        await completion
        return {}

    async def _check_remote_partitions(self, vhost_name: str, name: str) -> None:
        """Raise ManagementError if a partition on another node has messages, or may have some."""
        broker = self._runner.node.broker
        vhost = find_vhost(broker, vhost_name)
        exchange = vhost.exchanges.get(name)
        partitions = [] if exchange is None else partitions_of(vhost, exchange)
        remote = [queue for queue in partitions if not queue.is_served()]
        if not remote:
            return
        for queue in remote:
            if reason := queue_down_reason(broker, queue, vhost):
                raise ManagementError(REFUSED, reason)
        names = [queue.name for queue in remote]
        arguments = {"vhost": vhost_name, "names": names, "columns": ["name", "messages"]}
        listing = await self._commands.run("list_queues", arguments)
        assert isinstance(listing, Rows), listing
        while rows := next_rows(listing):
            for partition, messages in rows:
                if messages != 0:
                    error = nonempty_partition_error(vhost_name, name, str(partition))
                    raise invalid_request_error(error)

    async def bind(
        self,
        vhost: str,
        source: str,
        destination: str,
        destination_kind: str,
        routing_key: str = "",
        arguments: Mapping[str, object] = {},
        user: str = "",
    ) -> Result:
        """Bind a queue or an exchange to the source exchange."""
        table = self._binding_table(
            vhost, source, destination, destination_kind, routing_key, arguments
        )
        frame: Frame
        if _is_queue(destination_kind):
            frame = m.QueueBind(
                queue=destination, exchange=source, routing_key=routing_key, arguments=table
            )
        else:
            frame = m.ExchangeBind(
                destination=destination, source=source, routing_key=routing_key, arguments=table
            )
        return await self._execute(frame, vhost, user)

    async def unbind(
        self,
        vhost: str,
        source: str,
        destination: str,
        destination_kind: str,
        routing_key: str = "",
        arguments: Mapping[str, object] = {},
        user: str = "",
    ) -> Result:
        """Remove a binding if it exists."""
        table = self._binding_table(
            vhost, source, destination, destination_kind, routing_key, arguments
        )
        frame: Frame
        if _is_queue(destination_kind):
            frame = m.QueueUnbind(
                queue=destination, exchange=source, routing_key=routing_key, arguments=table
            )
        else:
            frame = m.ExchangeUnbind(
                destination=destination, source=source, routing_key=routing_key, arguments=table
            )
        return await self._execute(frame, vhost, user)

    def _binding_table(
        self,
        vhost: str,
        source: str,
        destination: str,
        kind: str,
        key: str,
        arguments: Mapping[str, object],
    ) -> FieldTable:
        """Return the arguments of the binding that is listed with these, or else these."""
        _checked_field_table(arguments)
        table = dict(arguments)
        exchange = find_vhost(self._runner.node.broker, vhost).exchanges.get(source)
        end = Destination(QUEUE if _is_queue(kind) else EXCHANGE, destination)
        if exchange is not None and exchange.find(end, key, table) is None:
            table = ListedBindings(exchange, end).arguments_for(key, table)
        return cast("FieldTable", table)

    async def _execute(self, frame: Frame, vhost: str, user: str, client_node: str = "") -> Result:
        execute = self._action_for(frame, vhost, user, client_node)
        await self._runner.wait_durable(await self._runner.administer_across_turns(execute))
        return {}

    def _action_for(
        self, frame: Frame, vhost: str, user: str, client_node: str = ""
    ) -> Callable[[Broker], int]:
        """Return an action that executes a method, and returns the journal position to wait for."""
        account = find_user(self._runner.node.broker, user) if user else None

        def execute(broker: Broker) -> int:
            session = Session(broker, find_vhost(broker, vhost), account)
            try:
                return session.execute(frame, client_node)
            finally:
                session.close(ack=True)

        return execute


def _checked_field_table(arguments: Mapping[str, object]) -> FieldTable:
    table = dict(arguments)
    if problem := arguments_error(table, "arguments"):
        raise ManagementError(BAD_ARGUMENT, problem)
    return cast("FieldTable", table)


def _is_queue(kind: str) -> bool:
    if kind not in ("queue", "exchange"):
        raise ManagementError(
            BAD_ARGUMENT, f"a destination must be a queue or an exchange, not a {kind}"
        )
    return kind == "queue"
