"""Limits the memory of HTTP responses: only one large response exists at a time.

A response is built completely before it is sent, because it must be sorted or grouped. With many
queues it can exceed 100 MiB, so a few concurrent requests could raise the memory alarm. A request
whose response turns out to be large therefore waits for a slot, and keeps it until the response has
been sent or its client has left.
"""

import asyncio
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Final, final

from amqbroker.api.http import ApiError

# A waiting request counts against the limit on concurrent requests, so some must remain for others.
WAITING_MAX: Final = 12


@final
class ResponseSlot:
    """The permission to hold a large response in memory."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.waiting_count = 0

    def request(self) -> AbstractContextManager[None]:
        """Enclose one request. Its tasks may call `claim_slot`."""
        return _Claim(self)


@final
class _Claim:
    """One request's use of the slot."""

    def __init__(self, slot: ResponseSlot) -> None:
        self._slot = slot
        # The task that builds the large response. It can outlive the request.
        self._builder: asyncio.Task[object] | None = None
        self._has_slot = False
        self._has_ended = False

    async def acquire(self) -> None:
        if self._has_ended:
            raise asyncio.CancelledError
        if self._has_slot:
            return
        if self._slot.waiting_count >= WAITING_MAX:
            reason = f"{WAITING_MAX} large responses are waiting: try again, or ask for a page"
            raise ApiError(503, "busy", reason, Retry_After="1")
        self._builder = asyncio.current_task()
        self._slot.waiting_count += 1
        try:
            await self._slot.lock.acquire()
        finally:
            self._slot.waiting_count -= 1
        self._has_slot = True

    def __enter__(self) -> None:
        self._token = _CLAIM.set(self)

    def __exit__(self, *_: object) -> None:
        _CLAIM.reset(self._token)
        self._has_ended = True
        builder, self._builder = self._builder, None
        if builder is not None and builder is not asyncio.current_task():
            builder.cancel()
        if self._has_slot:
            self._slot.lock.release()


_CLAIM: Final[ContextVar[_Claim]] = ContextVar("claim")


async def claim_slot() -> None:
    """Wait until the current request may build a large response. Raises 503.

    The calling task is cancelled if the client leaves, so it must have no changes left to make.
    """
    claim = _CLAIM.get(None)
    if claim is not None:
        await claim.acquire()
