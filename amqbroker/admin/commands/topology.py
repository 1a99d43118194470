"""Commands that declare, bind and delete as a client does, by the rules for clients.

With a `user` they are allowed what that user is.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast, final

from pamqp.base import Frame

from amqbroker.admin.control import FLAG, OBJECT, Arguments, Commands, Parameter, Result
from amqbroker.core.broker import Broker
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.lookup import find_vhost
from amqbroker.management.session import Session
from amqbroker.management.users import find_user
from amqbroker.management.values import problem_of
from amqbroker.server.runner import Runner
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from pamqp.common import Arguments as FieldTable

VHOST: Final = Parameter("vhost")
NAME: Final = Parameter("name")
USER: Final = Parameter("user", default="")
DURABLE: Final = Parameter("durable", FLAG, True)
AUTO_DELETE: Final = Parameter("auto_delete", FLAG, False)
TABLE: Final = Parameter("arguments", OBJECT, {})
# Of a binding: the destination is a queue or an exchange.
BINDING: Final = (
    *(VHOST, Parameter("source"), Parameter("destination"), Parameter("destination_kind")),
    *(Parameter("routing_key", default=""), TABLE, USER),
)


@final
class TopologyCommands:
    """The commands of one broker."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        queue = (VHOST, NAME, DURABLE, AUTO_DELETE, TABLE, USER)
        # admin/dispatch.py puts the id of a node there; without a cluster it means nothing.
        node = Parameter("node", default="")
        commands.add("declare_queue", self.declare_queue, *queue, node)
        exchange = (VHOST, NAME, Parameter("type"), DURABLE, AUTO_DELETE)
        internal = Parameter("internal", FLAG, False)
        commands.add("declare_exchange", self.declare_exchange, *exchange, internal, TABLE, USER)
        unused = Parameter("if_unused", FLAG, False)
        commands.add("delete_exchange", self.delete_exchange, VHOST, NAME, unused, USER)
        commands.add("bind", self.bind, *BINDING)
        commands.add("unbind", self.unbind, *BINDING)

    async def declare_queue(self, arguments: Arguments) -> Result:
        """Make a queue, or see that one is as described. A new one is declared on `node`."""
        frame = m.QueueDeclare(
            queue=arguments.text("name"),
            durable=arguments.flag("durable"),
            auto_delete=arguments.flag("auto_delete"),
            arguments=_table(arguments),
        )
        return await self._carry_out(frame, arguments, arguments.text("node"))

    async def declare_exchange(self, arguments: Arguments) -> Result:
        """Make an exchange, or see that one is as described."""
        frame = m.ExchangeDeclare(
            exchange=arguments.text("name"),
            exchange_type=arguments.text("type"),
            durable=arguments.flag("durable"),
            auto_delete=arguments.flag("auto_delete"),
            internal=arguments.flag("internal"),
            arguments=_table(arguments),
        )
        return await self._carry_out(frame, arguments)

    async def delete_exchange(self, arguments: Arguments) -> Result:
        """Delete an exchange; a missing one is fine."""
        frame = m.ExchangeDelete(
            exchange=arguments.text("name"), if_unused=arguments.flag("if_unused")
        )
        return await self._carry_out(frame, arguments)

    async def bind(self, arguments: Arguments) -> Result:
        """Let messages go on to a queue or to another exchange."""
        source, destination = arguments.text("source"), arguments.text("destination")
        key, table = arguments.text("routing_key"), _table(arguments)
        frame: Frame
        if _is_queue(arguments):
            frame = m.QueueBind(
                queue=destination, exchange=source, routing_key=key, arguments=table
            )
        else:
            frame = m.ExchangeBind(
                destination=destination, source=source, routing_key=key, arguments=table
            )
        return await self._carry_out(frame, arguments)

    async def unbind(self, arguments: Arguments) -> Result:
        """The end of a binding; a missing one is fine."""
        source, destination = arguments.text("source"), arguments.text("destination")
        key, table = arguments.text("routing_key"), _table(arguments)
        frame: Frame
        if _is_queue(arguments):
            frame = m.QueueUnbind(
                queue=destination, exchange=source, routing_key=key, arguments=table
            )
        else:
            frame = m.ExchangeUnbind(
                destination=destination, source=source, routing_key=key, arguments=table
            )
        return await self._carry_out(frame, arguments)

    async def _carry_out(self, frame: Frame, arguments: Arguments, client_node: str = "") -> Result:
        def carry_out(broker: Broker) -> int:
            name = arguments.text("user")
            user = find_user(broker, name) if name else None
            session = Session(broker, find_vhost(broker, arguments.text("vhost")), user)
            try:
                return session.carry_out(frame, client_node)
            finally:
                session.close(ack=True)

        await self._runner.wait_durable(await self._runner.carry_out(carry_out))
        return {}


def _table(arguments: Arguments) -> FieldTable:
    table = arguments.table("arguments")
    problem = problem_of(table, "arguments")
    if problem is not None:
        raise ManagementError(BAD_ARGUMENT, f"{problem[0]}: {problem[1]}")
    return cast("FieldTable", table)


def _is_queue(arguments: Arguments) -> bool:
    kind = arguments.text("destination_kind")
    if kind not in ("queue", "exchange"):
        raise ManagementError(
            BAD_ARGUMENT, f"a destination is a queue or an exchange, not a {kind}"
        )
    return kind == "queue"
