"""The names of the message states (states.py).

They have their own module so that the CLI can use them without importing the broker.
"""

from typing import Final

READY: Final = "ready"
BLOCKED: Final = "blocked"
DELAYED: Final = "delayed"
UNACKNOWLEDGED: Final = "unacknowledged"
DEAD_LETTERING: Final = "dead_lettering"
# A search also shows the messages of a delayed exchange under this name.
SCHEDULED: Final = "scheduled"
STATES: Final = (READY, BLOCKED, DELAYED, UNACKNOWLEDGED, DEAD_LETTERING, SCHEDULED)

# The reasons for which a message is dead-lettered, as in `x-death`.
DEATH_REASONS: Final = ("expired", "maxlen", "rejected", "delivery_limit")
