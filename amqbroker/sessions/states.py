"""The states of a connection, and how long a closing one lasts.

The handshake has its own state machine (wire/handshake.py). The connection's states are:
- RUNNING: commands are executed;
- CLOSING: either side has sent connection.close, and frames on channels are ignored;
- DONE: the I/O layer sends the remaining output and closes the socket.
"""

from typing import Final

RUNNING: Final = 0
CLOSING: Final = 1
DONE: Final = 2
# The delay before the socket is closed after a handshake or framing error, as in RabbitMQ.
SILENT_CLOSE_DELAY_S: Final = 3.0
# The maximum time to wait for connection.close-ok, as in RabbitMQ.
CLOSE_OK_TIMEOUT_S: Final = 30.0
