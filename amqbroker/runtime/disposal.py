"""Frees large data structures that are no longer used over several turns.

Dropping the last reference to 100,000 groups would free all of them in one long pause. Their owner
instead passes a list of them to `Disposal`, which only keeps them alive a little longer.
"""

from typing import Final, cast, final, override

from amqbroker.runtime.scheduler import Budget, Job, JobQueue

# Dropping this many references costs one unit of work.
REFERENCES_PER_UNIT: Final = 16


@final
class Disposal(Job):
    """The unused objects of one node that remain to be freed."""

    def __init__(self, phase: JobQueue) -> None:
        super().__init__(phase)
        # Each list of objects, and the work of freeing one of them.
        self.unused: list[tuple[list[object], int]] = []

    def add[T](self, objects: list[T], references: int) -> None:
        """Free `objects` gradually if they hold many `references`. The list is then emptied."""
        work = references // REFERENCES_PER_UNIT
        budget = self.phase.budget
        if objects and (work > budget.share() or not budget.take_all(work)):
            self.unused.append((cast("list[object]", objects), max(work // len(objects), 1)))
            self.schedule()

    @override
    def step(self, budget: Budget) -> bool:
        while self.unused and not budget.is_spent():
            objects, cost = self.unused[-1]
            del objects[len(objects) - budget.take(len(objects), cost) :]
            if not objects:
                self.unused.pop()
        return bool(self.unused)
