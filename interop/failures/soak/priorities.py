"""A client of the soak test that uses strict priorities and retry jitter."""

import asyncio
from typing import Any, Final

import aio_pika

from interop.failures.features import ONCE, Republisher, numbered
from interop.failures.network import BROKERS
from interop.failures.soak.cluster import SecureMachines

RETRIES: Final = {
    "x-delayed-retry-type": "all",
    "x-delayed-retry-min": 400,
    "x-delayed-retry-jitter": 50,
}
# Priorities above 31 count as 31.
PRIORITIES: Final = 35
FAIL_EVERY: Final = 3
SWITCH_EVERY: Final = 200


class Prioritised(Republisher):
    """Publishes with all priorities, and keeps switching them on and off by policy.

    Some messages fail once, and are retried with jitter. Every message must be processed.
    """

    machines: SecureMachines

    def queues(self) -> dict[str, dict[str, Any]]:
        return {self.name: ONCE | RETRIES}

    async def message_for(self, number: int) -> aio_pika.Message:
        if number % SWITCH_EVERY == 1:
            definition = {"strict-priorities": number // SWITCH_EVERY % 2 == 0}
            policy = {"pattern": f"^{self.name}$", "definition": definition}
            path = f"policies/%2F/{self.name}"
            await asyncio.to_thread(self.machines.request, BROKERS[0], "PUT", path, policy)
        message = numbered(number)
        message.priority = number % PRIORITIES
        return message

    async def process(self, channel: Any, node: str, message: Any) -> None:
        if int(message.body) % FAIL_EVERY == 0 and not message.redelivered:
            await message.reject(requeue=True)
        else:
            await self.finish(message)
