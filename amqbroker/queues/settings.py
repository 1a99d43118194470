"""The part of a queue's definition that an administrator can change while the queue is in use.

Earlier releases ignore arguments that they do not know, and applications may have sent such ones
for a long time. A queue that an earlier release stored goes on without them.
"""

from __future__ import annotations

from typing import Final, final

from amqbroker.exchanges.base import Table
from amqbroker.queues.arguments import same_value
from amqbroker.releases import release_for_argument

# The first release that knows settings at all.
FIRST_RELEASE: Final = 3
# A queue that a program changes again and again keeps only so many of its latest arguments.
HISTORY_MAX: Final = 1000


@final
class Settings:
    """The settings that hold for a queue. Its application may declare it with the `arguments`, with
    those that were `declared` at first, if these are others, or with any of the `history`."""

    __slots__ = ("arguments", "declared", "history", "is_paused")

    def __init__(
        self,
        arguments: Table,
        declared: Table | None = None,
        is_paused: bool = False,
        history: tuple[Table, ...] = (),
    ) -> None:
        self.arguments = arguments
        self.declared = declared
        self.is_paused = is_paused
        self.history = history

    def earlier(self) -> list[Table]:
        """List all arguments that the queue had before the present ones."""
        return list(self.history) if self.declared is None else [self.declared, *self.history]

    def with_arguments(self, arguments: Table) -> Settings:
        """Make the settings that follow these when the queue gets other arguments."""
        first = self.arguments if self.declared is None else self.declared
        history = [
            each
            for each in [*self.history, self.arguments]
            if not same_value(each, first) and not same_value(each, arguments)
        ]
        declared = None if same_value(arguments, first) else first
        return Settings(arguments, declared, self.is_paused, tuple(history[-HISTORY_MAX:]))

    def is_same(self, other: Settings) -> bool:
        """Whether both are the same settings."""
        return (self.arguments, self.declared, self.is_paused, self.history) == (
            other.arguments,
            other.declared,
            other.is_paused,
            other.history,
        )

    def table(self) -> Table:
        """The fields of the queue's definition. Earlier releases than `needs` would ignore some."""
        releases = [release_for_argument(key, value) for key, value in self.arguments.items()]
        needs = max(releases, default=0)
        is_changed = self.declared is not None and _known_to(0, self.declared) != self.arguments
        if self.is_paused or is_changed:
            needs = max(needs, FIRST_RELEASE)
        # A node that ignores the history only refuses more declarations.
        history: Table = {"history": list(self.history)} if self.history else {}
        if needs == 0:
            stored = self.arguments if self.declared is None else self.declared
            return {"arguments": stored, **history}
        table: Table = {"arguments": self.arguments, "needs": needs, **history}
        if self.declared is not None:
            table["declared"] = self.declared
        if self.is_paused:
            table["paused"] = True
        return table


# Of a queue whose arguments were never changed.
UNCHANGED: Final = Settings({})


def read_settings(table: Table) -> Settings:
    """The settings in a queue's definition."""
    arguments, declared, release = table["arguments"], table.get("declared"), table.get("needs", 0)
    assert isinstance(arguments, dict), arguments
    assert isinstance(release, int), release
    known = _known_to(release, arguments)
    if len(known) < len(arguments) and not isinstance(declared, dict):
        declared = arguments
    history = table.get("history", [])
    assert isinstance(history, list), history
    return Settings(
        known,
        declared if isinstance(declared, dict) else None,
        table.get("paused") is True,
        tuple(history),
    )


def _known_to(release: int, arguments: Table) -> Table:
    """Leave out the arguments that a node of this release ignores."""
    return {
        key: value
        for key, value in arguments.items()
        if release_for_argument(key, value) <= release
    }
