"""A record of the broker's guarantees during a run, checked against the recovered queues.

Each message has a number that encodes its publisher and its position in that publisher's sequence.
The body is derived from the number, so corruption can be detected.
"""

import math
from collections.abc import Iterable
from typing import NamedTuple

NUMBERS_PER_PUBLISHER = 10**9
_HEAD_BYTES = 24


class Found(NamedTuple):
    """A message found in a queue after a restart."""

    number: int
    redelivered: bool


class Message:
    """The known state of one message in one queue."""

    __slots__ = ("ack_sent", "confirmed", "delivered", "persistent", "settled_at")

    def __init__(self, persistent: bool) -> None:
        self.persistent = persistent
        self.confirmed = False
        # Whether it has been delivered at least once.
        self.delivered = False
        self.ack_sent = False
        # Time by which the broker had certainly received the ack, or infinity if unknown.
        self.settled_at = math.inf


class QueueLedger:
    """All messages that may be in one durable queue."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.messages: dict[int, Message] = {}

    def published(self, number: int, persistent: bool, confirmed: bool) -> None:
        """Record a message that was sent to this queue."""
        message = Message(persistent)
        message.confirmed = confirmed
        self.messages[number] = message

    def delivered(self, numbers: Iterable[int]) -> None:
        """Record messages that a client received."""
        for number in numbers:
            self.messages[number].delivered = True

    def acked(self, numbers: Iterable[int]) -> None:
        """Record messages for which an ack was sent."""
        for number in numbers:
            self.messages[number].ack_sent = True

    def settled(self, numbers: Iterable[int], at: float) -> None:
        """Record that the broker had received the acks of these messages by time `at`."""
        for number in numbers:
            self.messages[number].settled_at = at

    def check(self, found: list[Found], acks_until: float) -> list[str]:
        """Return the violations in a queue's contents after a restart.

        Acks that the broker received before `acks_until` must have been persisted.
        """
        problems = []
        numbers = [each.number for each in found]
        distinct = set(numbers)
        if len(distinct) != len(numbers):
            problems.append(f"{len(numbers) - len(distinct)} messages are there twice")
        missing = [
            number
            for number, message in self.messages.items()
            if _must_survive(message) and number not in distinct
        ]
        problems += _describe(missing, "confirmed messages are lost")
        unexpected = [number for number in numbers if number not in self.messages]
        problems += _describe(unexpected, "messages come from nowhere, or were gone already")
        known = [
            (each, self.messages[each.number]) for each in found if each.number in self.messages
        ]
        transient = [each.number for each, message in known if not message.persistent]
        problems += _describe(transient, "transient messages outlived the broker")
        acked = [each.number for each, message in known if message.settled_at <= acks_until]
        problems += _describe(acked, "messages came back long after their ack")
        unmarked = [
            each.number for each, message in known if message.delivered and not each.redelivered
        ]
        problems += _describe(unmarked, "messages were delivered before and do not say redelivered")
        problems += _check_order(numbers)
        return [f"{self.name}: {problem}" for problem in problems]

    def keep(self, found: list[Found]) -> None:
        """Reset the ledger to the recovered messages, which now count as confirmed and
        delivered.
        """
        kept = {}
        for each in found:
            message = Message(persistent=True)
            message.confirmed = message.delivered = True
            kept[each.number] = message
        self.messages = kept


def _must_survive(message: Message) -> bool:
    return message.persistent and message.confirmed and not message.ack_sent


def _describe(numbers: list[int], description: str) -> list[str]:
    return [f"{len(numbers)} {description}, first {numbers[0]}"] if numbers else []


def _check_order(numbers: Iterable[int]) -> list[str]:
    """Return a violation if some publisher's messages are out of order."""
    last: dict[int, int] = {}
    for number in numbers:
        publisher = number // NUMBERS_PER_PUBLISHER
        if number < last.get(publisher, -1):
            return [f"{number} is behind {last[publisher]}"]
        last[publisher] = number
    return []


def make_body(number: int, size: int) -> bytes:
    """Build a message body from its number, its size, and a pattern derived from them."""
    head = b"%015d %07d " % (number, size)
    pattern = bytes((number + step) & 0xFF for step in range(251))
    return head + (pattern * (size // 251 + 1))[:size]


def read_body(body: bytes) -> int:
    """Return the message number in a body. Raise ValueError if the body is corrupt."""
    number, size = int(body[:15]), int(body[16:23])
    if len(body) != _HEAD_BYTES + size or body != make_body(number, size):
        raise ValueError(f"the body of message {number} was changed")
    return number
