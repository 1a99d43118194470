"""The receiver of the deliveries and confirms on the message channel of an outgoing connection."""

from typing import Final

from mypy_extensions import i64

from amqbroker.wire.commands import Ack

# The channel on which an outgoing connection consumes and publishes.
MESSAGE_CHANNEL: Final = 2
# No more messages are encoded while a connection has this many bytes of unsent output.
OUTBOX_BYTES_MAX: Final = 256 * 1024


class Traffic:
    """The base class accepts nothing, which suits a connection that only runs scripts."""

    def is_link(self) -> bool:
        """Return whether to ask an amqbroker peer for the ordering that links need."""
        return False

    def is_full(self) -> bool:
        """Return whether the connection must not be read."""
        return False

    def receive(self, commands: list[object], index: i64) -> i64:
        """Take the deliveries that start at `index`, and return the index of the next command."""
        return index

    def confirm(self, commands: list[object], index: i64) -> i64:
        """Apply the valid acks that start at `index`, and return the index of the next command."""
        count: i64 = len(commands)
        while index < count:
            ack = commands[index]
            if not isinstance(ack, Ack) or ack.channel != MESSAGE_CHANNEL:
                break
            if not self.settle(ack.delivery_tag, ack.multiple, True):
                break
            index += 1
        return index

    def settle(self, sequence: i64, multiple: bool, is_accepted: bool) -> bool:
        """Apply an ack or a nack. Return False if no publish has this sequence number."""
        return False

    def accept_return(self, exchange: str, routing_key: str) -> bool:
        """Note an unroutable message. Return False if that must fail the connection."""
        return False
