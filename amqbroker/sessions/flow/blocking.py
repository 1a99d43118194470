"""Blocks publishers during resource alarms and sends connection.blocked notifications.

A connection that publishes during an alarm is not read until the alarm clears.

A client that is only waiting for a reply also gets connection.blocked. A full disk on any node can
delay its confirm or commit, and many clients apply a timeout only while they know they are blocked.
Such a connection is still read, because its consumers free up space.
"""

from typing import TYPE_CHECKING, Final, final, override

from amqbroker.runtime import log
from amqbroker.runtime.scheduler import (
    Budget,
    Job,
)
from amqbroker.runtime.timers import Timer, TimerTarget
from amqbroker.sessions.registry import registry_of
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client

# The interval between checks for overdue replies. A reply is overdue if it is still pending at two
# consecutive checks.
CHECK_INTERVAL_S: Final = 1.0
# The work of notifying a client. Each notice is also a log line.
NOTICE_COST: Final = 32
# Takes the place of an alarm's reason for a held publisher (cluster/clients/parked.py).
HELD_REASON: Final = "waiting for an unreachable node"


def block_publisher(client: Client) -> None:
    """Stop reading a connection that publishes during an alarm."""
    client.reading_blocked = True
    _notify_blocked(client, "it is publishing", client.broker.alarm_reason)


def notify_held(client: Client) -> None:
    _notify_blocked(client, "it is publishing", HELD_REASON)


def notify_released(client: Client) -> None:
    """End the notice of a publisher that is no longer held, unless an alarm continues it."""
    if client.blocked_notice_sent and not client.broker.alarm_reason:
        _notify_unblocked(client)


def _notify_blocked(client: Client, reason: str, alarm: str) -> None:
    """Log that the client is blocked and send connection.blocked, once per alarm."""
    if client.blocked_notice_sent:
        return
    client.blocked_notice_sent = True
    has_failed = client.broker.alarm_reason and client.broker.alarms.failure_text
    cause = "a disk cannot be written" if has_failed else f"the broker is {alarm}"
    _log(client, log.WARNING, f"is blocked: {reason} while {cause}")
    if client.hello is not None and client.hello.connection_blocked:
        client.send(0, m.ConnectionBlocked(alarm))


def _notify_unblocked(client: Client) -> None:
    client.blocked_notice_sent = False
    _log(client, log.INFO, "is no longer blocked")
    if client.hello is not None and client.hello.connection_blocked:
        client.send(0, m.ConnectionUnblocked())


def _log(client: Client, level: int, text: str) -> None:
    client.broker.log(
        level, f"connection {client.name} {text}", connection=client.name, user=client.user.name
    )


@final
class Notices(Job):
    """The notices that the latest check has found to be due, and that remain to be sent."""

    def __init__(self, broker: Broker) -> None:
        super().__init__(broker.scheduler.commands)
        self._broker = broker
        # In both lists, the last client is notified first.
        self._blocked: list[Client] = []
        self._unblocked: list[Client] = []

    def replace(self, blocked: list[Client], unblocked: list[Client]) -> None:
        """Replace the remaining notices, and send the first ones."""
        self._blocked = blocked[::-1]
        self._unblocked = unblocked[::-1]
        self.run(self._broker.budget.share())

    @override
    def step(self, budget: Budget) -> bool:
        broker = self._broker
        reason = broker.alarms.reply_delay_reason()
        for _ in range(budget.take(len(self._blocked) + len(self._unblocked), NOTICE_COST)):
            is_blocked = bool(self._blocked)
            client = self._blocked.pop() if is_blocked else self._unblocked.pop()
            if client.vhost is None:
                continue
            if is_blocked and reason:
                _notify_blocked(client, "it is waiting for a reply", reason)
            elif not is_blocked and not broker.alarm_reason:
                _notify_unblocked(client)
        return bool(self._blocked) or bool(self._unblocked)


def _is_waiting(channel: Channel) -> bool:
    """Return whether a channel is waiting for a reply or a confirm."""
    if channel.wait is not None and not channel.wait.is_for_messages:
        return True
    return channel.confirms is not None and channel.confirms.has_pending()


@final
class PendingReplies:
    """A snapshot of a channel's pending command reply and of its progress in sending confirms."""

    def __init__(self, channel: Channel) -> None:
        confirms = channel.confirms
        wait = channel.wait
        self._wait = None if wait is None or wait.is_for_messages else wait
        self._completed_confirms = -1
        if confirms is not None and confirms.has_pending():
            self._completed_confirms = int(confirms.completed_count())

    def is_overdue(self, before: PendingReplies) -> bool:
        """Return whether a reply or confirm has been pending since the earlier snapshot
        `before`.
        """
        wait, earlier = self._wait, before._wait
        if wait is not None and earlier is not None and wait.position == earlier.position:
            # A commit begins a new wait whenever it asks the other nodes again.
            return wait is earlier or (wait.is_commit and earlier.is_commit)
        return (
            self._completed_confirms >= 0 and self._completed_confirms == before._completed_confirms
        )


@final
class AlarmNotifier(TimerTarget):
    """A timer that notifies clients whose replies are delayed by an alarm."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._timer: Timer | None = None
        self._notices = Notices(broker)
        # Snapshots from the previous check, by connection id and channel number.
        self._snapshots: dict[tuple[int, int], PendingReplies] = {}
        # Whether this node was cut off from the cluster at the previous check. A node that is cut
        # off does not read from its clients.
        self._is_cut_off = False

    def alarms_changed(self) -> None:
        """Block or unblock clients after an alarm is raised or cleared."""
        broker = self._broker
        broker.alarms.needs_notification = False
        if not broker.alarm_reason and self._resume_reading() and self._check_clients():
            # Check again without delay, because most clients that are still blocked will receive
            # their pending replies in this turn.
            self._set_timer(broker.now)
        elif self._timer is None and broker.alarms.reply_delay_reason():
            self._check_clients()
            self._set_timer(broker.now + CHECK_INTERVAL_S)

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Check for overdue replies, and rearm the timer while an alarm or a blocked client
        remains.
        """
        self._timer = None
        if self._check_clients() or self._broker.alarms.reply_delay_reason():
            self._set_timer(now + CHECK_INTERVAL_S)
        else:
            self._snapshots = {}

    def _set_timer(self, at: float) -> None:
        timers = self._broker.timers
        if self._timer is not None:
            timers.cancel(self._timer)
        self._timer = timers.set(at, self, 0)

    def _resume_reading(self) -> bool:
        """Resume reading from blocked publishers.

        Return whether any client has yet to be notified that it is unblocked.
        """
        any_blocked = False
        for client in registry_of(self._broker).clients.values():
            if client.reading_blocked:
                client.reading_blocked = False
                client.pending_commands.schedule()
            any_blocked = any_blocked or client.blocked_notice_sent
        return any_blocked

    def _check_clients(self) -> bool:
        """Notify clients that have become blocked or unblocked since the previous check.

        Return whether any client is still blocked.
        """
        broker = self._broker
        reason = broker.alarms.reply_delay_reason()
        before = self._snapshots
        self._snapshots = {}
        was_cut_off = self._is_cut_off
        self._is_cut_off = broker.cluster is not None and broker.cluster.is_cut_off()
        is_still_cut_off = was_cut_off and self._is_cut_off
        any_blocked = False
        blocked: list[Client] = []
        unblocked: list[Client] = []
        for client in registry_of(broker).clients.values():
            if client.vhost is None or client.proxy_for or client.is_held():
                # The connection is not open, is on another node, or is notified by its buffer.
                continue
            if self._has_overdue_reply(client, before) or is_still_cut_off:
                is_blocked = client.blocked_notice_sent or bool(reason)
            else:
                is_blocked = client.blocked_notice_sent and bool(broker.alarm_reason)
            if is_blocked != client.blocked_notice_sent:
                (blocked if is_blocked else unblocked).append(client)
            any_blocked = any_blocked or is_blocked
        self._notices.replace(blocked, unblocked)
        return any_blocked

    def _has_overdue_reply(
        self, client: Client, before: dict[tuple[int, int], PendingReplies]
    ) -> bool:
        """Snapshot the client's channels, and return whether any channel has an overdue reply."""
        is_overdue = False
        for number, channel in client.channels.items():
            if _is_waiting(channel):
                key = (client.id, number)
                snapshot = self._snapshots[key] = PendingReplies(channel)
                is_overdue = is_overdue or (key in before and snapshot.is_overdue(before[key]))
        return is_overdue
