"""The column names for the count, size and age of the messages in each state.

`messages_ready`, `message_bytes` and `oldest_message_s` cover ready and blocked messages together.
All other states have their own columns. The CLI imports this module without the broker.
"""

from __future__ import annotations

from typing import Final

from amqbroker.queues.state_names import BLOCKED, DEAD_LETTERING, DELAYED, UNACKNOWLEDGED

STATES_WITH_COLUMNS: Final = (BLOCKED, DELAYED, UNACKNOWLEDGED, DEAD_LETTERING)
# Column names by message state.
COUNTS: Final = {state: f"messages_{state}" for state in STATES_WITH_COLUMNS}
BYTES: Final = {state: f"message_bytes_{state}" for state in STATES_WITH_COLUMNS}
AGES: Final = {state: f"oldest_{state}_s" for state in STATES_WITH_COLUMNS}
STATE_COLUMNS: Final = (*COUNTS.values(), *BYTES.values(), *AGES.values())
# The counts that we report in addition to RabbitMQ's queue totals.
TOTALS: Final = {COUNTS[state]: state for state in (BLOCKED, DELAYED, DEAD_LETTERING)}
