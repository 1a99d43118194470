"""Estimates the controller's time of day, by which messages expire on all nodes.

A message from the controller only shows what its clock said at some earlier moment, and a busy
machine may read it much later. So a node asks for the time, and notes its own clock at the question
and at the answer. The controller's reading must lie between the two. If it does not, the node moves
its clock by the least that makes it so. Clocks that agree are therefore never changed, and others
end up within the shortest round trip.
"""

from __future__ import annotations

from typing import Final, final

# The questions end when so short a round trip needs no correction, or after this number of them.
GOOD_ROUND_TRIP_S: Final = 0.01
QUESTIONS_MAX: Final = 50


@final
class ClockComparison:
    """One node's comparison of its clock with the controller's."""

    def __init__(self) -> None:
        self._questions_left = 0
        # The number of the last question, and the own time of day at which it was asked.
        self._number = 0
        self._asked_at: float | None = None

    def begin(self) -> None:
        """Start over: there is another controller, or another link to it."""
        self._questions_left = QUESTIONS_MAX
        self._asked_at = None

    def is_due(self) -> bool:
        """Whether the controller should be asked now."""
        return self._questions_left > 0 and self._asked_at is None

    def ask(self, own_s: float) -> int:
        """Note the own time of day at a question; returns the question's number."""
        self._questions_left -= 1
        self._number += 1
        self._asked_at = own_s
        return self._number

    def correction_s(self, number: int, controller_s: float, own_s: float) -> float:
        """Take the answer to a question, and return the seconds to add to the own clock."""
        asked_at = self._asked_at
        if asked_at is None or number != self._number:
            return 0.0
        self._asked_at = None
        correction_s = controller_s - min(max(controller_s, asked_at), own_s)
        if correction_s == 0 and own_s - asked_at <= GOOD_ROUND_TRIP_S:
            self._questions_left = 0
        return correction_s
