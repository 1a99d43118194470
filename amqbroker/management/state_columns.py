"""The names under which the figures of each message state are shown.

`messages_ready`, `message_bytes` and `oldest_message_s` cover ready and blocked messages together.
All other states have columns of their own. The command line imports these names without the broker.
"""

from __future__ import annotations

from typing import Final

from amqbroker.queues.state_names import BLOCKED, DEAD_LETTERING, DELAYED, UNACKNOWLEDGED

WITH_COLUMNS: Final = (BLOCKED, DELAYED, UNACKNOWLEDGED, DEAD_LETTERING)
# The names of the columns, by state.
COUNTS: Final = {state: f"messages_{state}" for state in WITH_COLUMNS}
BYTES: Final = {state: f"message_bytes_{state}" for state in WITH_COLUMNS}
AGES: Final = {state: f"oldest_{state}_s" for state in WITH_COLUMNS}
STATE_COLUMNS: Final = (*COUNTS.values(), *BYTES.values(), *AGES.values())
# The counts that RabbitMQ's totals do not have.
TOTALS: Final = {COUNTS[state]: state for state in (BLOCKED, DELAYED, DEAD_LETTERING)}
