"""A client whose queue has delivery rate limits, for the whole queue and for each group."""

from typing import Any, Final

from interop.failures.features import GROUPS, ONCE, Republisher
from interop.failures.machines import Machines
from interop.failures.promises import Groups
from interop.failures.record import Record

# A little more than the publisher and the requeues need, so that a backlog drains.
RATE_PER_S: Final = 20
GROUP_RATE_PER_S: Final = 4
REQUEUE_EVERY: Final = 7
# The broker makes up for a late timer by shortening the next interval by up to this time.
LATENESS_MAX_S: Final = 0.05


class Throttled(Republisher):
    """Workers requeue some messages at once. Each then waits for the next token of its group."""

    deliveries: Groups

    def __init__(self, record: Record, machines: Machines, node: str) -> None:
        super().__init__(record, machines, node)
        self.deliveries = Groups(record, self.name, GROUPS)
        # For each number that is to be requeued, a time before its first publish.
        self._published_after: dict[int, float] = {}

    def queues(self) -> dict[str, dict[str, Any]]:
        limits = {
            "x-group-header": "group",
            "x-group-delivery-rate": f"{GROUP_RATE_PER_S}/s",
            "x-delivery-rate": f"{RATE_PER_S}/s",
            "x-delivery-burst": 2,
        }
        return {self.name: ONCE | limits}

    async def rest(self) -> None:
        await super().rest()
        if (self.number + 1) % REQUEUE_EVERY == 0:
            self._published_after[self.number + 1] = self.loop.time()

    async def process(self, channel: Any, node: str, message: Any) -> None:
        number = int(message.body)
        self.deliveries.begin(number, node)
        self.deliveries.end(number, node)
        if number in self._published_after and not message.redelivered:
            await message.nack(requeue=True)
            return
        if number in self._published_after:
            self._check_interval(number, self.loop.time() - self._published_after.pop(number))
        await self.finish(message)

    def _check_interval(self, number: int, elapsed_s: float) -> None:
        """Check the time in which a message was delivered twice. A failover grants a burst."""
        if elapsed_s < 1 / GROUP_RATE_PER_S - LATENESS_MAX_S and not self.record.disturbed[-1]:
            self.record.wrong(f"{self.name}: {number} came twice within {elapsed_s:.3f} s")
