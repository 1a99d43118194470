"""Work that is spread over several turns.

An incremental operation first calls `Turn.connection_work_limit` to learn its budget. A command
that exhausts the budget raises `TurnExhausted` and is called again in the next turn, where it
continues. Background work, for which no caller waits, subclasses `Work`.
"""

from __future__ import annotations


class TurnExhausted(Exception):
    """The turn's work budget is used up; the same call must be repeated in the next turn."""


class Work:
    """A deferred task. `Node.end_turn` runs such tasks in order until its work budget is used
    up.
    """

    __slots__ = ()

    def resume(self) -> None:
        """Do the next part of the work. An unfinished task must reschedule itself."""
        raise NotImplementedError
