"""The reasons for which a channel defers its commands.

`Channel.suspend` begins a wait, and `Channel.resume` ends it. Whoever ends a wait presents the same
object, so a late answer cannot resume a channel that has closed or now waits for something else.

A command that must hold up its whole connection raises `MustWait` instead (runtime/scheduler.py).
"""

from typing import final

from mypy_extensions import i64
from pamqp.base import Frame


class Wait:
    """One wait of a channel.

    `reply` is sent when the wait ends. If `position` is not 0, that happens once the journal is
    durable up to it. During a wait that `is_commit`, further commands are an error. One that
    `is_for_messages`, which are being read, committed or released, causes no connection.blocked.
    """

    __slots__ = (
        "admits_settlements",
        "detached_count",
        "is_commit",
        "is_for_messages",
        "is_transient",
        "position",
        "reply",
    )

    def __init__(
        self,
        position: i64 = 0,
        reply: bytes = b"",
        *,
        is_commit: bool = False,
        is_for_messages: bool = False,
        is_transient: bool = False,
    ) -> None:
        self.position: i64 = position
        self.reply = reply
        # Whether `position` is that of a change which only has to be applied on all nodes.
        self.is_transient = is_transient
        self.is_commit = is_commit
        # The number of a commit's publishes that `position` no longer covers, and that it awaits.
        self.detached_count: i64 = 0
        # Whether acknowledgements may overtake the command, which can wait long for a silent node.
        # They never overtake another deferred command, such as the publish of a job's result.
        self.admits_settlements = False
        self.is_for_messages = is_for_messages


@final
class ChangeCommand:
    """A command that has changed definitions at `position`."""

    def __init__(self, position: i64, frame: Frame) -> None:
        self.position: i64 = position
        self.frame = frame


@final
class ChangeWait(Wait):
    """A wait for the changes of `commands`, which the next controller may lack."""

    def __init__(
        self, position: i64, reply: bytes, commands: list[ChangeCommand], *, is_transient: bool
    ) -> None:
        super().__init__(position, reply, is_transient=is_transient)
        self.commands = commands
        self._answer_size = len(reply)

    def notifications(self) -> bytes:
        """Return the frames that were added behind the answer (consume/cancels.py)."""
        return self.reply[self._answer_size :]
