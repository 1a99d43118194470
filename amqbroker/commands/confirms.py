"""Publisher confirms for messages that an administrative command publishes."""

from typing import Final

from amqbroker.management.session import Session
from amqbroker.server.loop.runner import Runner, check_journal

NACK_ERROR_TEXT: Final = (
    "a queue did not confirm the message: it is full, or its nodes are unreachable. If a node "
    "returns, the message may still appear, marked as redelivered"
)


async def wait_for_confirms(runner: Runner, session: Session) -> int:
    """Wait for the session's confirms, and return how many messages precede the first nacked one.

    Raises DiskError if the journal has failed.
    """
    while session.has_unconfirmed():
        await runner.wait_turn()
    check_journal(runner.node)
    return session.accepted_count()
