"""Work that is spread over several turns (iterations of the event loop).

A long operation first calls `QueueContext.connection_work_limit` to get its work budget. A command
that exhausts the budget raises `TurnExhausted`, and is called again in the next turn to continue.
Background jobs, which no caller waits for, subclass `Work`.
"""

from __future__ import annotations


class TurnExhausted(Exception):
    """The turn's work budget is used up; the same call must be repeated in the next turn."""


class Work:
    """The base class of deferred jobs, which `Node.end_turn` runs as the work budget allows."""

    __slots__ = ()

    def resume(self) -> None:
        """Run the next step of the job. A job that is still unfinished must reschedule itself."""
        raise NotImplementedError
