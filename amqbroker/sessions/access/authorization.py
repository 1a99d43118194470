"""Suspends a command until the HTTP back end has decided whether the user may execute it.

A command whose permission check raises `AuthorizationPending` has changed nothing yet. It is put
back, and executed again from the start once the decision has arrived.

On the client's node the whole connection waits, so that connection.close cannot overtake a publish.
Further input is buffered in the meantime (sessions/flow/read_ahead.py). On a proxy only the
command's channel waits, because the client's node expects acks and failover messages to be handled
without delay.

A running consumer never waits, because a pause would expire or overflow messages. The first
delivery after its decision has expired sends a new query, so idle consumers cause no requests.
"""

from functools import partial
from typing import TYPE_CHECKING, Final, final, override

from amqbroker.auth.decisions import Decision
from amqbroker.auth.http_grants import HttpGrants
from amqbroker.auth.permissions import QUEUE, READ
from amqbroker.runtime.scheduler import (
    Budget,
    Job,
)
from amqbroker.runtime.timers import Timer, TimerTarget
from amqbroker.sessions.error_source import channel_of
from amqbroker.sessions.waits import Wait

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client
    from amqbroker.sessions.consume.consumer import ChannelConsumer

# How long a consumer continues without a new query, after the service has failed to decide.
RETRY_S: Final = 30.0


@final
class SuspendedCommand:
    """An unfinished command, and the decisions for which it has waited so far."""

    def __init__(self, command: object) -> None:
        self.command = command
        self.decisions: list[Decision] = []


@final
class Authorization(TimerTarget):
    """The suspended commands of one connection, and the timer that expires its cached checks."""

    def __init__(self, client: Client, grants: HttpGrants) -> None:
        self._client = client
        self._grants = grants
        self._suspended: list[SuspendedCommand] = []
        # The decision for which the whole connection last waited.
        self._awaited: Decision | None = None
        self._route_timer: Timer | None = None
        self._routes_expire_at = 0.0

    def is_waiting(self) -> bool:
        """Return whether the whole connection is waiting for a decision."""
        return self._awaited is not None and self._awaited.is_pending

    def is_suspended(self, command: object) -> bool:
        """Return whether an earlier attempt to execute the command had to wait for a decision."""
        return any(each.command is command for each in self._suspended)

    def suspend_connection(self, commands: list[object], decision: Decision) -> None:
        """Make `commands[0]` wait for `decision`, together with all later commands."""
        client = self._client
        self._awaited = decision
        decision.waiters.append(self._resume_connection)
        client.pending_commands.prepend(commands)
        self._record(commands[0], decision)

    def suspend_channel(self, command: object, decision: Decision) -> None:
        """Make a command wait for `decision`, together with the later commands on its channel."""
        channel = self._client.channels[channel_of(command)]
        wait = Wait()
        decision.waiters.append(ResumeChannelJob(self, channel, wait).schedule)
        channel.suspend(wait, command)
        self._record(command, decision)

    def _record(self, command: object, decision: Decision) -> None:
        suspended = next((each for each in self._suspended if each.command is command), None)
        if suspended is None:
            suspended = SuspendedCommand(command)
            self._suspended.append(suspended)
        suspended.decisions.append(decision)
        self.release_finished()

    def _resume_connection(self) -> None:
        if not self._client.is_closing():
            self._client.pending_commands.schedule()

    def release_finished(self) -> None:
        """Stop holding the decisions of the commands that have finished."""
        if not self._suspended:
            return
        self._suspended = [each for each in self._suspended if self._is_next(each.command)]
        self._grants.held = {
            decision.key: decision for each in self._suspended for decision in each.decisions
        }

    def _is_next(self, command: object) -> bool:
        """Return whether the command is the next one that its connection or channel executes."""
        pending = self._client.pending_commands.commands
        if pending and pending[0] is command:
            return True
        channel = self._client.channels.get(channel_of(command))
        deferred = [] if channel is None else channel.deferred_commands
        return bool(deferred) and deferred[0] is command

    def route_cached(self) -> None:
        """Ensure that a channel's new cached route does not outlive the decisions that allow it."""
        self._expire_at(self._grants.take_earliest_expiry())

    def may_still_read(self, consumer: ChannelConsumer) -> bool:
        """Return the service's latest answer for a consumer, and ask again if it has expired."""
        decision = self._grants.decision_on(
            READ, QUEUE, consumer.queue.name, self._client.vhost_name
        )
        if not decision.is_pending:
            self._expire_at(decision.expires_at)
            return decision.is_allowed
        if consumer.revocation is not None:
            return False
        decision.waiters.append(partial(self._on_answer, consumer, decision))
        return True

    def _on_answer(self, consumer: ChannelConsumer, decision: Decision) -> None:
        if self._client.is_closing():
            return
        if decision.has_failed:
            self._expire_at(self._client.broker.now + RETRY_S)
        else:
            # A refusal may have expired by the time of the next delivery.
            consumer.check_permission()

    def _expire_at(self, expires_at: float) -> None:
        if self._route_timer is None or expires_at < self._routes_expire_at:
            self.stop()
            self._routes_expire_at = expires_at
            self._route_timer = self._client.broker.timers.set(expires_at, self, 0)

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Have the next publish and the next delivery checked again."""
        self._route_timer = None
        for channel in self._client.channels.values():
            channel.last_route = None
            for consumer in channel.consumers.values():
                consumer.forget_permission()

    def stop(self) -> None:
        """Cancel the route timer."""
        if self._route_timer is not None:
            self._client.broker.timers.cancel(self._route_timer)
            self._route_timer = None


@final
class ResumeChannelJob(Job):
    """A job that executes the commands of a proxy's channel once their decision has arrived."""

    def __init__(self, authorization: Authorization, channel: Channel, wait: Wait) -> None:
        super().__init__(channel.client.broker.scheduler.commands)
        self._authorization = authorization
        self._channel = channel
        self._wait = wait

    @override
    def step(self, budget: Budget) -> bool:
        self._channel.resume(self._wait)
        self._authorization.release_finished()
        return False


def authorization_of(client: Client) -> Authorization | None:
    """Return the client's `Authorization`, or None unless its user is from the HTTP back end."""
    if client.authorization is None:
        grants = client.user.grants
        if isinstance(grants, HttpGrants):
            client.authorization = Authorization(client, grants)
    return client.authorization
