"""Estimates the controller's wall-clock time, which all nodes use for message expiry.

A timestamp from the controller is already old when it arrives, and a busy machine may read it much
later. A node therefore requests the time and records its own clock at the request and at the
response. The controller's reading must lie between the two. If it does not, the node adjusts its
clock by the smallest amount that makes it so. Clocks that agree are never adjusted, and others
converge to within the shortest round-trip time.
"""

from __future__ import annotations

from typing import Final, final

# Polling stops when a round trip this short needs no correction, or after the maximum number of
# requests.
GOOD_ROUND_TRIP_S: Final = 0.01
REQUESTS_MAX: Final = 50


@final
class ClockComparison:
    """Measures the offset between the local clock and the controller's."""

    def __init__(self) -> None:
        self._requests_left = 0
        # The number of the latest request, and the local wall-clock time at which it was sent.
        self._number = 0
        self._requested_at: float | None = None

    def restart(self) -> None:
        """Restart the measurement for a new controller or a new link to it."""
        self._requests_left = REQUESTS_MAX
        self._requested_at = None

    def is_due(self) -> bool:
        """Return whether another time request should be sent now."""
        return self._requests_left > 0 and self._requested_at is None

    def start_request(self, own_s: float) -> int:
        """Record a request sent at local time `own_s`, and return its number."""
        self._requests_left -= 1
        self._number += 1
        self._requested_at = own_s
        return self._number

    def correction_s(self, number: int, controller_s: float, own_s: float) -> float:
        """Process a response, and return the number of seconds to add to the local clock."""
        requested_at = self._requested_at
        if requested_at is None or number != self._number:
            return 0.0
        self._requested_at = None
        correction_s = controller_s - min(max(controller_s, requested_at), own_s)
        if correction_s == 0 and own_s - requested_at <= GOOD_ROUND_TRIP_S:
            self._requests_left = 0
        return correction_s
