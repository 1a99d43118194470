"""Clients that keep creating and deleting objects, each under a name that is never used again."""

import asyncio
from http import HTTPStatus
from typing import Any, Final
from urllib.error import HTTPError

import aio_pika

from interop.failures.machines import PASSING
from interop.failures.movers import ANSWER_S, QUORUM, Mover
from interop.failures.record import Record
from interop.failures.soak.cluster import SecureMachines

# The options of the queues, which are used in turn.
QUEUES: Final[tuple[dict[str, Any], ...]] = (
    {"exclusive": True},
    {"auto_delete": True},
    {"durable": True, "arguments": {"x-max-priority": 3}},
    {"durable": True, "arguments": {"x-message-ttl": 5, "x-dead-letter-exchange": "amq.fanout"}},
    {"durable": True, "arguments": {**QUORUM, "x-message-deduplication": True}},
    {"durable": True, "arguments": {**QUORUM, "x-group-header": "group"}},
    {"durable": True, "arguments": {"x-queue-type": "stream"}},
)
# The types and arguments of the exchanges. Their number and that of the queues are coprime, so
# that all pairs occur.
EXCHANGES: Final = (
    ("direct", {}),
    ("fanout", {}),
    ("topic", {}),
    ("headers", {}),
    ("x-consistent-hash", {}),
    ("x-delayed-message", {"x-delayed-type": "direct"}),
)
ALL_PERMISSIONS: Final = {"configure": ".*", "write": ".*", "read": ".*"}
DEFINITIONS_PERIOD_S: Final = 1.0


class Churn(Mover):
    """A client that removes the objects of each round before it starts the next one."""

    machines: SecureMachines

    @property
    def current(self) -> str:
        """The name of this round's objects."""
        return f"{PASSING}{self.name}-{self.number}"


class TopologyChurn(Churn):
    """Uses a connection, a channel, an exchange, a queue, a binding and a consumer only once."""

    async def use(self, connection: Any) -> None:
        async with asyncio.timeout(ANSWER_S):
            channel = await connection.channel()
            await channel.set_qos(prefetch_count=1)
            # A fault may have interrupted the previous round, so the deletions come first.
            await channel.queue_delete(self.current)
            await channel.exchange_delete(self.current)
            self.number += 1
            await self._use_new_objects(channel)
        await self.rest()

    async def _use_new_objects(self, channel: Any) -> None:
        kind, arguments = EXCHANGES[self.number % len(EXCHANGES)]
        exchange = await channel.declare_exchange(
            self.current, kind, durable=True, arguments=arguments
        )
        queue = await channel.declare_queue(self.current, **QUEUES[self.number % len(QUEUES)])
        # The consistent hash exchange reads the binding key as a weight.
        await queue.bind(exchange, "1")
        await queue.consume(_leave_unacknowledged)
        headers = {"x-delay": 10, "group": self.number, "x-deduplication-header": self.number}
        message = aio_pika.Message(b"", headers=headers, delivery_mode=2, priority=1)
        for _ in range(2):
            await exchange.publish(message, "1", mandatory=False)


class DefinitionsChurn(Churn):
    """Creates a virtual host with a user, limits, policies and a shovel, and deletes them."""

    def __init__(self, record: Record, machines: SecureMachines, node: str) -> None:
        super().__init__(record, machines, node)
        self.rests = True

    async def work(self, node: str) -> None:
        while True:
            await asyncio.to_thread(self._replace_objects, node)
            self.pulse.beat(self.loop.time())
            await asyncio.sleep(DEFINITIONS_PERIOD_S)

    def _replace_objects(self, node: str) -> None:
        for kind in ("vhosts", "users"):
            try:
                self.machines.request(node, "DELETE", f"{kind}/{self.current}")
            except HTTPError as error:
                if error.code != HTTPStatus.NOT_FOUND:
                    raise
        self.number += 1
        for path, body in _definitions(self.current).items():
            self.machines.request(node, "PUT", path, body)


def _definitions(name: str) -> dict[str, object]:
    local = f"amqp:///{name}"
    shovel = {"src-uri": local, "src-queue": name, "dest-uri": local, "dest-exchange": "amq.topic"}
    policy = {"pattern": ".*", "definition": {"max-length": 10}, "apply-to": "queues"}
    return {
        f"vhosts/{name}": {},
        f"users/{name}": {"password_hash": "", "tags": "management"},
        f"permissions/{name}/{name}": ALL_PERMISSIONS,
        f"permissions/{name}/guest": ALL_PERMISSIONS,
        f"vhost-limits/{name}/max-queues": {"value": 10},
        f"policies/{name}/{name}": policy,
        f"operator-policies/{name}/{name}": policy,
        f"queues/{name}/{name}": {"durable": True, "arguments": QUORUM},
        f"parameters/shovel/{name}/{name}": {"value": shovel},
    }


async def _leave_unacknowledged(_message: Any) -> None:
    pass
