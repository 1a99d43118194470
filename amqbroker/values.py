"""AMQP field values that have no Python equivalent."""

from __future__ import annotations

from typing import final


@final
class LateTimestamp:
    """A timestamp beyond the range of `datetime` (the year 9999), in seconds since the epoch.

    Clients that use milliseconds send such values. It is deliberately not an `int`, so that it
    cannot be mistaken for an integer field.
    """

    __slots__ = ("seconds",)

    def __init__(self, seconds: int) -> None:
        self.seconds = seconds

    def __eq__(self, other: object) -> bool:
        return isinstance(other, LateTimestamp) and self.seconds == other.seconds

    def __hash__(self) -> int:
        return hash(self.seconds)

    def __repr__(self) -> str:
        return f"LateTimestamp({self.seconds})"

    def __str__(self) -> str:
        return str(self.seconds)
