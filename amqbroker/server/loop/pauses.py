"""Measures the pauses of the event loop, and logs the long ones with their cause.

A pause is a period in which the node cannot react to new input. Most pauses are turns: the runner
reports each change of activity from a turn's first input to its end, at the cost of one clock read
each. A timer notices the pauses between turns, because it then fires late. It catches every such
pause that is longer than its interval, and a sample of the shorter ones.
"""

import logging
import time
from collections.abc import Callable
from typing import Final, final

from mypy_extensions import i64

from amqbroker.runtime.throttles import LogThrottle

# The activities to which the time of a pause is attributed.
OTHER: Final = 0
CLIENT_INPUT: Final = 1
DISCONNECTS: Final = 2
COMMAND: Final = 3
BACKGROUND: Final = 4
COLLECTION: Final = 5
ACTIVITY_COUNT: Final = 6

# The upper bounds of the histogram's buckets. A last bucket counts the longer pauses.
PAUSE_BOUNDS_S: Final = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
SHORT_PAUSE_S: Final = 0.001
LONG_PAUSE_S: Final = 1.0
# After a turn of this duration, more such turns are expected for a while.
SLOW_TURN_S: Final = 0.005
SLOW_PERIOD_S: Final = 0.1
# The minimum time between two log lines.
LOG_INTERVAL_S: Final = 60.0
TICK_S: Final = 0.25
# Event loops round their timers, so a tick that is less late than this indicates no pause.
TICK_TOLERANCE_S: Final = 0.005
# Reading the thread's CPU time is a system call, so the ends of turns read it at most this often.
CPU_READ_INTERVAL_S: Final = 0.05

logger = logging.getLogger("amqbroker")


@final
class Pauses:
    """The histogram of one event loop's pauses, and the account of the current pause."""

    def __init__(
        self,
        connection_name: Callable[[int], str],
        clock: Callable[[], float] = time.monotonic,
        cpu_clock: Callable[[], float] = time.thread_time,
    ) -> None:
        self.counts = [0] * (len(PAUSE_BOUNDS_S) + 1)
        self.seconds = 0.0
        self._connection_name = connection_name
        self._clock = clock
        self._cpu_clock = cpu_clock
        self._is_in_turn = False
        self._started_at = 0.0
        self._activity: i64 = OTHER
        self._activity_started_at = 0.0
        self._connection_id = 0
        # The time that each activity has taken in the current pause, not counting short periods.
        self._seconds_by_activity = [0.0] * ACTIVITY_COUNT
        self._slowest_connection_id = 0
        self._slowest_input_s = 0.0
        self._last_command = ""
        self._collection_started_at = 0.0
        self._turn_ended_at = self._cpu_read_at = clock()
        self._tick_due_at = self._turn_ended_at + TICK_S
        self._cpu_s = cpu_clock()
        self._slow_until = 0.0
        self._log_throttle = LogThrottle(LOG_INTERVAL_S)
        self._unlogged_count = 0
        # Called after each turn that takes longer than SHORT_PAUSE_S.
        self.on_busy_turn: Callable[[], None] | None = None

    def switch_to(self, activity: i64, connection_id: int = 0) -> None:
        """Record the start of an activity. The caller must ensure that `end_turn` follows."""
        now = self._clock()
        if not self._is_in_turn:
            self._is_in_turn = True
            self._started_at = now
            # A tick that is overdue proves that the loop was not waiting for input.
            if now - self._tick_due_at > TICK_TOLERANCE_S:
                self._record_late_tick(now)
        elif now - self._activity_started_at > SHORT_PAUSE_S:
            self._charge_activity(now)
        self._activity = activity
        self._connection_id = connection_id
        self._activity_started_at = now

    def end_turn(self) -> None:
        """Record the turn that has just ended as one pause."""
        now = self._turn_ended_at = self._clock()
        self._is_in_turn = False
        seconds = now - self._started_at
        if seconds <= SHORT_PAUSE_S:
            self.counts[0] += 1
            self.seconds += seconds
        else:
            self._charge_activity(now)
            self._record(seconds, now)
            if seconds > SLOW_TURN_S:
                self._slow_until = now + SLOW_PERIOD_S
            if self.on_busy_turn is not None:
                self.on_busy_turn()
        if now - self._cpu_read_at > CPU_READ_INTERVAL_S:
            self._start_cpu_period(now)

    def had_slow_turn(self) -> bool:
        """Return whether a slow turn ended shortly before the current activity."""
        return self._activity_started_at < self._slow_until

    def preceding_idle_s(self) -> float:
        """Return the time between the last turn and the current activity, or 0 unless that activity
        is the first of its turn.
        """
        is_first = self._activity_started_at == self._started_at
        return self._started_at - self._turn_ended_at if is_first else 0.0

    def tick(self) -> None:
        """Record a pause if this call is late. Call it again `TICK_S` later."""
        now = self._clock()
        if not self._is_in_turn:
            self._record_late_tick(now)
            self._start_cpu_period(now)
        self._tick_due_at = now + TICK_S

    def command_started(self, name: str) -> None:
        """Remember an administrative command as a possible cause of the next pause."""
        self._last_command = name

    def on_collection(self, phase: str, _details: dict[str, int]) -> None:
        """Account for a garbage collection. This is a callback for `gc.callbacks`."""
        now = self._clock()
        if phase == "start":
            self._collection_started_at = now
            return
        seconds = now - self._collection_started_at
        self._seconds_by_activity[COLLECTION] += seconds
        self._activity_started_at += seconds

    def _record_late_tick(self, now: float) -> None:
        """Record the time for which the tick has been overdue outside of turns."""
        seconds = now - max(self._tick_due_at, self._turn_ended_at)
        if seconds > TICK_TOLERANCE_S:
            self._tick_due_at = now
            collecting_s = self._seconds_by_activity[COLLECTION]
            self._seconds_by_activity[OTHER] = seconds - collecting_s
            self._record(seconds, now)

    def _start_cpu_period(self, now: float) -> None:
        self._cpu_read_at = now
        self._cpu_s = self._cpu_clock()
        self._seconds_by_activity[COLLECTION] = 0.0

    def _charge_activity(self, now: float) -> None:
        seconds = now - self._activity_started_at
        self._seconds_by_activity[self._activity] += seconds
        if self._activity == CLIENT_INPUT and seconds > self._slowest_input_s:
            self._slowest_input_s = seconds
            self._slowest_connection_id = self._connection_id

    def _record(self, seconds: float, now: float) -> None:
        index = 0
        for bound in PAUSE_BOUNDS_S:
            if seconds > bound:
                index += 1
        self.counts[index] += 1
        self.seconds += seconds
        if seconds >= LONG_PAUSE_S:
            self._log(seconds, now)
        self._seconds_by_activity = [0.0] * ACTIVITY_COUNT
        self._slowest_input_s = 0.0

    def _log(self, seconds: float, now: float) -> None:
        if not self._log_throttle.admit(now):
            self._unlogged_count += 1
            return
        text = f"the broker did not respond for {seconds:.1f} s: {self._cause(seconds)}"
        if self._unlogged_count:
            text += f" (long pauses not logged since the last such line: {self._unlogged_count})"
        self._unlogged_count = 0
        logger.warning("%s", text)

    def _cause(self, seconds: float) -> str:
        """Describe what took most of a pause's time."""
        cpu_s = self._cpu_clock() - self._cpu_s
        if cpu_s < seconds / 2:
            return (
                f"it ran for only {cpu_s:.1f} s of that time. The process was suspended, or it "
                "waited for a CPU, for swapped-out memory or for the disk"
            )
        longest_s = max(self._seconds_by_activity)
        activity = self._seconds_by_activity.index(longest_s)
        if longest_s < seconds / 4:
            return "it was handling many short events, such as input from many connections"
        if activity == CLIENT_INPUT:
            name = self._connection_name(self._slowest_connection_id)
            return (
                f"it was running clients' commands, for {self._slowest_input_s:.1f} s those of "
                f"connection {name}"
            )
        if activity == DISCONNECTS:
            return "it was cleaning up after closed connections"
        if activity == BACKGROUND:
            return "it was doing background work, such as deliveries, timers and journal batches"
        if activity == COLLECTION:
            return "it was collecting garbage"
        if activity == COMMAND:
            return f"it was running the administrative command {self._last_command or '(unknown)'}"
        last = f"; the last command was {self._last_command}" if self._last_command else ""
        return f"it was serving HTTP requests, administrative commands or other nodes{last}"
