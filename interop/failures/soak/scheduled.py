"""A client whose queue holds each task until the time in its `eta` header.

A Celery worker would itself hold a task that came early, so these workers are plain consumers.
"""

import time
from datetime import UTC, datetime
from typing import Any, Final

import aio_pika

from interop.failures.features import ONCE, Republisher, numbered
from interop.failures.machines import Machines
from interop.failures.record import Record

# The longest delay outlasts a fault, but not the time for which `Republisher.check` waits.
DELAYS_S: Final = (0.05, 15.0, 1.0, 8.0, 3.0)


class Scheduled(Republisher):
    """No task may be lost or come early, even during a fault."""

    def __init__(self, record: Record, machines: Machines, node: str) -> None:
        super().__init__(record, machines, node)
        self._due_at: dict[int, float] = {}
        # By number, the time from a task's `eta` to its first delivery.
        self.lateness_s: dict[int, float] = {}

    def queues(self) -> dict[str, dict[str, Any]]:
        return {self.name: ONCE | {"x-schedule-header": "eta"}}

    async def message_for(self, number: int) -> aio_pika.Message:
        # A repeated publish keeps its time, because the queue may have accepted the first one.
        due_at = self._due_at.setdefault(number, time.time() + DELAYS_S[number % len(DELAYS_S)])
        message = numbered(number)
        message.headers["eta"] = datetime.fromtimestamp(due_at, UTC).isoformat()
        return message

    async def process(self, channel: Any, node: str, message: Any) -> None:
        number = int(message.body)
        lateness_s = self.lateness_s.setdefault(number, time.time() - self._due_at[number])
        if lateness_s < 0:
            self.record.wrong(f"{self.name}: {number} came {-lateness_s:.4f} s early")
        await self.finish(message)
