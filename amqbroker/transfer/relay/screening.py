"""Predicts which messages a destination might refuse by closing the channel.

RabbitMQ then withholds the confirms of the messages before it, although it keeps those messages. To
avoid repeating them, a link sends a message on its own unless the destination has already accepted
one that is as large, and one with the same exchange and `user_id`. Among n messages of random size,
only about ln(n) are larger than all earlier ones. RabbitMQ also cannot parse a header whose value
is NaN or infinite.
"""

import re
from typing import Final, final

from mypy_extensions import i64

from amqbroker.wire.commands import Delivery
from amqbroker.wire.frames import FRAME_SIZE_MIN, OVERHEAD
from amqbroker.wire.properties import HEADERS, USER_ID, body_size_of, flags_of, property_text

NAMES_MAX: Final = 10_000
# The type of a double or a float, and an exponent of all ones. Other bytes match only by chance.
_NOT_FINITE: Final = re.compile(rb"d[\x7f\xff][\xf0-\xff]|f[\x7f\xff][\x80-\xff]")


@final
class Screening:
    """The kinds of messages that one connection to a destination has accepted."""

    def __init__(self) -> None:
        self._body_bytes: i64 = -1
        self._header_bytes: i64 = FRAME_SIZE_MIN - OVERHEAD
        self._address = b""
        self._exchanges: set[bytes] = set()
        self._users: set[str | None] = set()

    def is_familiar(self, delivery: Delivery) -> bool:
        """Return whether the destination has accepted messages like this one."""
        header, address = delivery.header, delivery.address
        if len(delivery.body) > self._body_bytes or len(header) > self._header_bytes:
            return False
        if flags_of(header) & USER_ID != 0 and property_text(header, USER_ID) not in self._users:
            return False
        if flags_of(header) & HEADERS != 0 and _NOT_FINITE.search(header) is not None:
            return False
        return address == self._address or address[: 1 + address[0]] in self._exchanges

    def learn(self, delivery: Delivery) -> None:
        """Record a message that the destination has accepted."""
        self._body_bytes = max(self._body_bytes, body_size_of(delivery.header))
        self._header_bytes = max(self._header_bytes, i64(len(delivery.header)))
        self._address = delivery.address
        if len(self._exchanges) + len(self._users) < NAMES_MAX:
            self._exchanges.add(delivery.address[: 1 + delivery.address[0]])
            self._users.add(property_text(delivery.header, USER_ID))
