"""Commands of a connection that came and are not carried out yet."""

from __future__ import annotations

from typing import TYPE_CHECKING, final

from amqbroker.core.work import Work

if TYPE_CHECKING:
    from amqbroker.sessions.client import Client


@final
class PendingCommands(Work):
    """Commands of one connection that came and must wait: for another turn, for a password that is
    being checked, or for the end of an alarm. While there are any, the connection is not read,
    unless it is over a publish limit (read_ahead.py)."""

    __slots__ = ("_client", "_is_listed", "commands", "input_time")

    def __init__(self, client: Client) -> None:
        self._client = client
        self._is_listed = False
        self.commands: list[object] = []
        # When the next command to be carried out arrived; 0 unless the input is delayed.
        self.input_time = 0.0

    def put_first(self, commands: list[object]) -> None:
        """Put these commands before all others."""
        self.commands = commands + self.commands
        self.want_turn()

    def want_turn(self) -> None:
        """Ask for a part of this turn: the commands may have nothing to wait for any more."""
        if self.commands and not self._is_listed:
            self._is_listed = True
            self._client.broker.works.append(self)

    def has_turn_due(self) -> bool:
        """Whether the broker owes this client some work: then it cannot be blamed for silence, as
        its socket may be full."""
        return bool(self.commands) and self._client.may_go_on()

    def go_on(self) -> None:
        """Carry out the commands, unless they still wait for something else than a turn."""
        self._is_listed = False
        client = self._client
        broker = client.broker
        must_wait = client.publishes and not client.is_closing() and broker.must_publishers_wait()
        # The disk that they would wait for waits for the end of a transaction, perhaps of this one.
        if must_wait and not broker.journal.is_held():
            broker.halted.append(self)
        elif client.may_go_on():
            self.run()

    def run(self) -> None:
        """Carry out the commands, as far as the turn has time for them."""
        commands = self.commands
        self.commands = []
        client = self._client
        client.run(commands)
        if client.read_ahead is not None:
            client.read_ahead.go_on()
