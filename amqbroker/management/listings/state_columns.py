"""The column names for the count, size and age of the messages in each state.

`messages_ready`, `message_bytes` and `oldest_message_s` cover ready and blocked messages together.
All other states have their own columns. The CLI imports this module without the broker.
"""

from typing import Final

from amqbroker.queues.state_names import BLOCKED, DEAD_LETTERING, DELAYED, SCHEDULED, UNACKNOWLEDGED

STATES_WITH_COLUMNS: Final = (BLOCKED, DELAYED, UNACKNOWLEDGED, DEAD_LETTERING, SCHEDULED)
# The names of the count, size and age columns, each by message state.
COUNT_COLUMN_BY_STATE: Final = {state: f"messages_{state}" for state in STATES_WITH_COLUMNS}
BYTES_COLUMN_BY_STATE: Final = {state: f"message_bytes_{state}" for state in STATES_WITH_COLUMNS}
AGE_COLUMN_BY_STATE: Final = {state: f"oldest_{state}_s" for state in STATES_WITH_COLUMNS}
# Maps the name of each total that RabbitMQ does not report to the message state that it counts.
TOTALS: Final = {
    COUNT_COLUMN_BY_STATE[state]: state for state in (BLOCKED, DELAYED, DEAD_LETTERING, SCHEDULED)
}
