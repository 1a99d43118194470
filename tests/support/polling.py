"""Waits for a condition that no event announces."""

import time
from collections.abc import Callable

# The limit of every wait for something that must happen. It only ends a hang, so it is far above
# the time that a slow, busy machine needs.
WAIT_S = 120.0


class FailedError(AssertionError):
    """A process or a cluster did not reach the expected state."""


def wait_until[T](
    condition: Callable[[], T],
    description: str,
    timeout_s: float = WAIT_S,
    interval_max_s: float = 0.1,
) -> T:
    """Call `condition` until its result is true, and return the result. Raise on timeout."""
    started = time.monotonic()
    while not (result := condition()):
        waited_s = time.monotonic() - started
        if waited_s > timeout_s:
            raise FailedError(f"timed out after {timeout_s:g} s waiting until {description}")
        # Back off, so that a long wait does not take CPU time from the broker.
        time.sleep(min(0.005 + waited_s / 10, interval_max_s))
    return result
