"""Publisher confirms for messages that an administrative command publishes."""

from __future__ import annotations

from typing import Final

from amqbroker.errors import DiskError
from amqbroker.management.session import Session
from amqbroker.server.runner import Runner

NACKED_TEXT: Final = (
    "a queue did not confirm the message: it is full, or its nodes are unreachable. If a node "
    "returns, the message may still appear, marked as redelivered"
)


async def wait_for_confirms(runner: Runner, session: Session) -> int:
    """Wait for the session's confirms, and return the number of messages before the first nack.

    Raises DiskError if the journal has failed.
    """
    while session.has_unconfirmed():
        await runner.wait_turn()
    failure = runner.node.journal_failure()
    if failure:
        raise DiskError(f"the change was made, but will not survive a restart: {failure}")
    return session.accepted_count()
