"""The states through which a leader takes each mirror, and the transitions that are safe.

    CATCHING_UP -> CAUGHT_UP or STANDBY -> JOINING -> IN_SYNC -> LEAVING -> CAUGHT_UP or STANDBY

A mirror begins when its node answers FOLLOW: as RESYNCING if confirms already wait for that node,
and otherwise as CATCHING_UP. It can be removed in any state. A node that follows again is a new
mirror, so one that has been sent all messages never returns to these two states.

A bypass is no state, because it concerns a node and all queues at once (bypass.py).
"""

from enum import StrEnum
from typing import Final


class MirrorState(StrEnum):
    """A mirror's progress, and its relation to the in-sync set."""

    # It is being sent its missing messages, and confirms do not wait for it.
    CATCHING_UP = "catching up"
    # It is being sent its missing messages, but is recorded or proposed as in sync. Confirms wait
    # until it has them.
    RESYNCING = "resyncing"
    # It has been sent all messages, and confirms do not wait for it.
    CAUGHT_UP = "caught up"
    # Like CAUGHT_UP, and the placement lists it as a standby.
    STANDBY = "standby"
    # Confirms wait for it. The leader proposes it once it has stored all earlier messages.
    JOINING = "joining"
    # The controller has recorded it as in sync.
    IN_SYNC = "in sync"
    # It is still recorded, and confirms wait for it, but the leader proposes its removal.
    LEAVING = "leaving"


# The states of a mirror that has yet to be sent some messages.
INCOMPLETE: Final = (MirrorState.CATCHING_UP, MirrorState.RESYNCING)
# The states in which a confirm waits until the mirror has stored the message.
AWAITED: Final = (MirrorState.JOINING, MirrorState.IN_SYNC, MirrorState.LEAVING)
# The states in which no confirm waits for the mirror, so that only the window limits its lag.
OUT_OF_SYNC: Final = (MirrorState.CATCHING_UP, MirrorState.CAUGHT_UP, MirrorState.STANDBY)

# Only JOINING leads out of OUT_OF_SYNC. Otherwise a mirror could be recorded, and become the
# leader, without the messages that were confirmed meanwhile. A new version of the placement may
# drop any mirror, and voids all proposals.
TRANSITIONS: Final[dict[MirrorState, tuple[MirrorState, ...]]] = {
    MirrorState.CATCHING_UP: (MirrorState.CAUGHT_UP, MirrorState.STANDBY),
    MirrorState.RESYNCING: (MirrorState.CATCHING_UP, *AWAITED),
    MirrorState.CAUGHT_UP: (MirrorState.STANDBY, MirrorState.JOINING),
    MirrorState.STANDBY: (MirrorState.CAUGHT_UP, MirrorState.JOINING),
    MirrorState.JOINING: (MirrorState.IN_SYNC, MirrorState.CAUGHT_UP, MirrorState.STANDBY),
    MirrorState.IN_SYNC: (MirrorState.LEAVING, MirrorState.CAUGHT_UP, MirrorState.STANDBY),
    MirrorState.LEAVING: (MirrorState.IN_SYNC, MirrorState.CAUGHT_UP, MirrorState.STANDBY),
}
