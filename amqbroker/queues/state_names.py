"""The names of the message states (states.py). The command line imports them without the broker."""

from __future__ import annotations

from typing import Final

READY: Final = "ready"
BLOCKED: Final = "blocked"
DELAYED: Final = "delayed"
UNACKNOWLEDGED: Final = "unacknowledged"
DEAD_LETTERING: Final = "dead_lettering"
STATES: Final = (READY, BLOCKED, DELAYED, UNACKNOWLEDGED, DEAD_LETTERING)
