"""Waits until the queues have taken what an administrator published."""

from __future__ import annotations

from typing import Final

from amqbroker.errors import DiskError
from amqbroker.management.session import Session
from amqbroker.server.runner import Runner

TURNED_DOWN: Final = (
    "a queue did not take the message after all: the nodes that have the queue are away, or it is "
    "full. If a node comes back, the message may be there, marked as redelivered"
)


async def wait_answered(runner: Runner, session: Session) -> int:
    """How many messages were taken, before the first one that was refused, since the session began.
    Raises DiskError if the journal fails."""
    while session.awaits_answers():
        await runner.wait_turn()
    failure = runner.node.journal_failure()
    if failure:
        raise DiskError(f"the change was made, but will not outlive a restart: {failure}")
    return session.taken_count()
