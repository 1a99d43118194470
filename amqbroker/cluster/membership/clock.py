"""Estimates the controller's wall-clock time, which all nodes use for message expiry.

A timestamp from the controller is already old when it arrives, and a busy machine may read it much
later. A node therefore requests the time and reads its own clock at the request and at the
response. If the controller's timestamp lies outside this interval, the node adjusts its clock just
enough to bring the timestamp inside. Clocks that agree are never adjusted. Clocks that differ
converge to within the shortest round-trip time.
"""

from typing import Final, final

# A node stops requesting the time once a round trip at most this long shows no clock offset.
GOOD_ROUND_TRIP_S: Final = 0.01
REQUESTS_MAX: Final = 50


@final
class ClockComparison:
    """Measures the offset between the local clock and the controller's."""

    def __init__(self) -> None:
        self._requests_left = 0
        self._last_request_number = 0
        self._requested_at: float | None = None

    def restart(self) -> None:
        """Restart the measurement after the controller has changed or reconnected."""
        self._requests_left = REQUESTS_MAX
        self._requested_at = None

    def is_request_due(self) -> bool:
        """Return whether another time request should be sent now."""
        return self._requests_left > 0 and self._requested_at is None

    def start_request(self, own_s: float) -> int:
        """Record a request sent at local time `own_s`, and return its number."""
        self._requests_left -= 1
        self._last_request_number += 1
        self._requested_at = own_s
        return self._last_request_number

    def correction_s(self, number: int, controller_s: float, own_s: float) -> float:
        """Process a response, and return the number of seconds to add to the local clock."""
        requested_at = self._requested_at
        if requested_at is None or number != self._last_request_number:
            return 0.0
        self._requested_at = None
        correction_s = controller_s - min(max(controller_s, requested_at), own_s)
        if correction_s == 0 and own_s - requested_at <= GOOD_ROUND_TRIP_S:
            self._requests_left = 0
        return correction_s
