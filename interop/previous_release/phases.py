"""Keeps the applications of a run in step, so that their outcomes depend on order, not on time."""

import threading
from enum import IntEnum, auto


class Phase(IntEnum):
    """Each source of memory pressure has its own phase, or it would change the others' outcomes.

    `conditions.py` has the operator's part.
    """

    START = auto()
    BEFORE_BACKLOG = auto()
    BACKLOG = auto()
    AFTER_BACKLOG = auto()
    EXPORT = auto()
    DOWNLOADS_START = auto()
    SLOW_DOWNLOADS = auto()
    SLOW_WORKERS = auto()
    LARGE_AUTO_ACK = auto()
    UPLOADS = auto()
    BEFORE_DISK_ALARM = auto()
    DISK_FILLS = auto()
    DISK_ALARM = auto()
    AFTER_DISK_ALARM = auto()
    # The findings are read before a restart can clear them.
    FINDINGS = auto()
    # On a single node, nothing happens in these three.
    PAUSE = auto()
    AFTER_PAUSE = auto()
    ROLLING_RESTART = auto()
    # In a cluster, nothing happens from here until END.
    BEFORE_RESTART = auto()
    LAST_JOBS = auto()
    RESTART = auto()
    BEFORE_TLS = auto()
    TLS = auto()
    BEFORE_KILL = auto()
    KILL = auto()
    END = auto()
    WORKERS_RETURN = auto()
    RESOURCES = auto()
    # Their peaks vary, and would hide all others, so they only have to fit the container.
    CONCURRENT_UPLOADS = auto()
    LARGE_EXPORT = auto()
    FINISHED = auto()


class Schedule:
    """A phase begins when every participant has finished the earlier phases."""

    def __init__(self, participants):
        self._ready_for = dict.fromkeys(participants, Phase.START)
        self._changed = threading.Condition()

    @property
    def phase(self):
        return min(self._ready_for.values())

    def advance(self, participant, phase, timeout_s=None):
        """Finish the participant's earlier phases, wait, and return whether `phase` has begun."""
        with self._changed:
            if self._ready_for[participant] < phase:
                self._ready_for[participant] = phase
                self._changed.notify_all()
            return self._changed.wait_for(lambda: self.phase >= phase, timeout_s)

    def behind(self, phase):
        """Return the participants for which `phase` still waits."""
        return [name for name, ready_for in self._ready_for.items() if ready_for < phase]
