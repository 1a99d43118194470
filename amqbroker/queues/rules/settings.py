"""The part of a queue's definition that an administrator can change while the queue is in use.

Older releases store but ignore arguments that they do not support, and applications may have been
sending such arguments for a long time. They remain ignored for queues stored by those releases, so
that an upgrade does not change a queue's behaviour.
"""

from __future__ import annotations

from typing import Final, final

from amqbroker.exchanges.base import Table
from amqbroker.queues.rules.arguments import STRICT_PRIORITIES, same_value
from amqbroker.releases import QUEUE_SETTINGS_RELEASE, release_for_argument

# The maximum number of previous argument tables kept for a queue.
HISTORY_MAX: Final = 1000


@final
class Settings:
    """The current settings of a queue.

    `arguments` are in effect now. `declared` holds the arguments of the original declaration, or
    None if they are unchanged. `history` holds the other earlier versions. A redeclaration may
    match any of these. `had_priorities` is set for good when strict priorities change, because the
    lines that they added may still hold messages (queues/priorities.py).
    """

    __slots__ = ("arguments", "declared_arguments", "had_priorities", "history", "is_paused")

    def __init__(
        self,
        arguments: Table,
        declared: Table | None = None,
        is_paused: bool = False,
        history: tuple[Table, ...] = (),
        had_priorities: bool = False,
    ) -> None:
        self.arguments = arguments
        self.declared_arguments = declared
        self.is_paused = is_paused
        self.history = history
        self.had_priorities = had_priorities

    def previous_arguments(self) -> list[Table]:
        """Return the queue's previous argument tables."""
        return (
            list(self.history)
            if self.declared_arguments is None
            else [self.declared_arguments, *self.history]
        )

    def with_arguments(self, arguments: Table) -> Settings:
        """Return a copy with new arguments, recording the current ones in the history."""
        original = self.arguments if self.declared_arguments is None else self.declared_arguments
        history = [
            previous
            for previous in [*self.history, self.arguments]
            if not same_value(previous, original) and not same_value(previous, arguments)
        ]
        declared = None if same_value(arguments, original) else original
        kept = tuple(history[-HISTORY_MAX:])
        return Settings(arguments, declared, self.is_paused, kept, self.had_priorities)

    def with_pause(self, is_paused: bool) -> Settings:
        """Return a copy that is paused or resumed."""
        return Settings(
            self.arguments, self.declared_arguments, is_paused, self.history, self.had_priorities
        )

    def after_priorities(self) -> Settings:
        """Return a copy that has `had_priorities` set."""
        return Settings(self.arguments, self.declared_arguments, self.is_paused, self.history, True)

    def is_same(self, other: Settings) -> bool:
        """Return whether all fields are equal."""
        return (
            self.arguments == other.arguments
            and self.declared_arguments == other.declared_arguments
            and self.is_paused == other.is_paused
            and self.history == other.history
            and self.had_priorities == other.had_priorities
        )

    def to_table(self) -> Table:
        """Encode the settings for storage in the queue's definition. The field `needs` is the
        oldest release that supports all the settings.
        """
        releases = [release_for_argument(key, value) for key, value in self.arguments.items()]
        needs = max(releases, default=0)
        is_changed = (
            self.declared_arguments is not None
            and _arguments_supported_by(0, self.declared_arguments) != self.arguments
        )
        if self.is_paused or is_changed:
            needs = max(needs, QUEUE_SETTINGS_RELEASE)
        if self.had_priorities:
            needs = max(needs, release_for_argument(STRICT_PRIORITIES, True))
        # The history does not affect the required release. An older node that ignores the history
        # merely rejects more redeclarations.
        history: Table = {"history": list(self.history)} if self.history else {}
        if needs == 0:
            stored = self.arguments if self.declared_arguments is None else self.declared_arguments
            return {"arguments": stored, **history}
        table: Table = {"arguments": self.arguments, "needs": needs, **history}
        if self.declared_arguments is not None:
            table["declared"] = self.declared_arguments
        if self.is_paused:
            table["paused"] = True
        if self.had_priorities:
            table["had_priorities"] = True
        return table


def read_settings(table: Table) -> Settings:
    """Decode the settings in a queue's definition."""
    arguments, declared, release = table["arguments"], table.get("declared"), table.get("needs", 0)
    assert isinstance(arguments, dict), arguments
    assert isinstance(release, int), release
    supported = _arguments_supported_by(release, arguments)
    if len(supported) < len(arguments) and not isinstance(declared, dict):
        declared = arguments
    history = table.get("history", [])
    assert isinstance(history, list), history
    return Settings(
        supported,
        declared if isinstance(declared, dict) else None,
        table.get("paused") is True,
        tuple(history),
        table.get("had_priorities") is True,
    )


def _arguments_supported_by(release: int, arguments: Table) -> Table:
    """Return the arguments that this release supports."""
    return {
        key: value
        for key, value in arguments.items()
        if release_for_argument(key, value) <= release
    }
