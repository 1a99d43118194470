"""Spreads cluster work that concerns many queues over several turns.

A component keeps the ids of the queues that it has yet to process in a *backlog*. It processes the
first few at once, and continues in each later turn (`progress` in components.py). All backlogs
share one budget per turn with the packets from other nodes. Work on a few queues is thus never
delayed.

Some work cannot be divided, such as a snapshot of the definitions. It is followed by a *rest*: a
few turns in which packets wait, so that clients are served before the next such piece of work.
"""

from collections.abc import Collection
from itertools import islice
from typing import Final, final

from mypy_extensions import i64

# The budget of a turn, in steps. A step is a change of one queue's placement, or work of similar
# cost, and takes some tens of microseconds.
STEPS_PER_TURN: Final = 128
# Each backlog gets this fraction of the budget even if others have used it up, so none can starve.
MINIMUM_SHARE_DIVISOR: Final = 8
# A turn that spends this multiple of its budget is followed by a rest of this many turns.
REST_THRESHOLD_FACTOR: Final = 8
REST_TURNS: Final = 6
# The controller has this many turns' worth of changes in flight (definitions/window.py).
WINDOW_TURNS: Final = 2
# Searching this many of a channel's deliveries counts as one step.
DELIVERIES_PER_STEP: Final = 512
# Searching this many connections or channels for claims counts as one step.
CLAIM_SEARCHES_PER_STEP: Final = 8
# Receiving messages for this many different queues counts as one step. A queue's first message in
# a turn costs many times as much as its later ones.
QUEUES_PER_STEP: Final = 4
# Storing this many replicated messages counts as one step.
APPENDS_PER_STEP: Final = 64
# The end of a client's remote session, with its channels and deliveries, counts as this many steps.
STEPS_PER_SESSION_END: Final = 4
# Admitting this many resent publishes counts as one step.
RESENDS_PER_STEP: Final = 16


@final
class Pace:
    """The budget of the current turn."""

    def __init__(self) -> None:
        self.steps_per_turn = STEPS_PER_TURN
        # Whether the last turn left work that can continue without new input.
        self.is_behind = False
        self._spent = 0
        self._has_postponed = False
        self._rest_turns = 0
        self._written_queues: dict[int, None] = {}
        self._last_written_queue: i64 = -1

    def is_used_up(self) -> bool:
        return self._spent >= self.steps_per_turn

    def needs_rest(self) -> bool:
        """Return whether this turn has done far more work than its budget allows."""
        return self._spent >= REST_THRESHOLD_FACTOR * self.steps_per_turn

    def is_resting(self) -> bool:
        return self._rest_turns > 0

    def allowance(self) -> int:
        """Return the number of steps that a backlog may take now."""
        minimum = max(self.steps_per_turn // MINIMUM_SHARE_DIVISOR, 1)
        return max(self.steps_per_turn - self._spent, minimum)

    def spend(self, steps: int) -> None:
        self._spent += steps

    def use_up(self) -> None:
        """Spend the rest of the budget, and request another turn."""
        self._spent = max(self._spent, self.steps_per_turn)
        self.postpone()

    def request_rest(self) -> None:
        """Exhaust the budget, so that a rest follows this turn."""
        self.spend(REST_THRESHOLD_FACTOR * self.steps_per_turn)
        self.postpone()

    def count_write(self, queue_id: i64) -> None:
        """Account for a message that a peer has sent to a queue."""
        if queue_id == self._last_written_queue:
            return
        self._last_written_queue = queue_id
        if queue_id not in self._written_queues:
            self._written_queues[queue_id] = None
            if len(self._written_queues) % QUEUES_PER_STEP == 0:
                self.spend(1)

    def postpone(self) -> None:
        """Request another turn, because the budget did not cover all work."""
        self._has_postponed = True

    def next_batch(self, backlog: Collection[int], count_max: int = 1 << 30) -> list[int]:
        """Return the first ids of a backlog, up to `count_max`, and spend a step on each. The
        caller removes them from the backlog.
        """
        due = max(min(len(backlog), count_max), 0)
        count = min(due, self.allowance())
        self.spend(count)
        if count < due:
            self.postpone()
        return list(islice(backlog, count))

    def end_turn(self) -> None:
        """Renew the budget, unless the next turn is part of a rest."""
        if self.is_resting():
            self._rest_turns -= 1
        elif self.needs_rest():
            self._rest_turns = REST_TURNS
        self.is_behind = self._has_postponed or self.is_resting()
        self._has_postponed = False
        self._spent = self.steps_per_turn if self.is_resting() else 0
        self._written_queues.clear()
