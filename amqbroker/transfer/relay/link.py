"""A running link: the rules for connecting, consuming, retrying and stopping.

1. The destination is opened and checked first. Only then does the link consume.
2. A message is acknowledged only after its confirm (window.py).
3. If the destination fails, the source stays open. The unconfirmed messages are sent again in order
   on a new connection. After a nack, they are retried with exponential backoff.
4. If the source fails, the link waits for the outstanding confirms, drops the window, and starts
   again at rule 1.
5. To stop, the link cancels its consumer, waits for the confirms, acknowledges and closes.

Input only changes the state of a connection or of the window, and wakes the link. All decisions are
made in `step`, which runs at most once per turn.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Final, final

from amqbroker import log
from amqbroker.queue_options import TIME_MS_MAX
from amqbroker.queues.link_ids import CONSUMER_ARGUMENT
from amqbroker.sessions.ack_timeouts import TIMEOUT_ARGUMENT
from amqbroker.transfer.relay.connection import OPEN, LinkConnection
from amqbroker.transfer.relay.ends import End, Transports
from amqbroker.transfer.relay.scripts import Script, check_queue
from amqbroker.transfer.relay.spec import LinkSpec, Peer, Subscription
from amqbroker.transfer.relay.status import BLOCKED, RUNNING, STARTING, TERMINATED, LinkStatus
from amqbroker.transfer.relay.window import OUTBOX_BYTES_MAX, UNLIMITED, Window
from amqbroker.wire import methods as m
from amqbroker.wire.handshake import LINK_IDS_CAPABILITY

FIRST_RETRY_DELAY_S: Final = 0.1
# The time without a confirm after which a link counts as blocked.
CONFIRM_PATIENCE_S: Final = 10.0
# The interval between checks of the source queue, and the interval while messages are moving.
CHECK_INTERVAL_S: Final = 10.0
BUSY_CHECK_INTERVAL_S: Final = 1.0
# The shortest interval between log lines about a link that alternates between running and blocked.
LOG_INTERVAL_S: Final = 10.0

# The phases of a link's life cycle.
ACTIVE: Final = "active"
DRAINING: Final = "draining"
CLEANING_UP: Final = "cleaning up"
CLOSING: Final = "closing"
FINISHED: Final = "finished"
# The longest time that a stopping link spends in each phase.
PHASE_TIMEOUTS_S: Final = {DRAINING: 5.0, CLEANING_UP: 10.0, CLOSING: 2.0}


@final
class Link:
    """One run of a link on this node, from its start until it is stopped or its settings change."""

    def __init__(
        self, transports: Transports, spec: LinkSpec, wake: Callable[[Link], None]
    ) -> None:
        """Create the link. Calling `wake` schedules a call to `step`."""
        self.spec = spec
        self.phase = ACTIVE
        # Whether the link has stopped itself because an end failed and must not reconnect.
        self.has_given_up = False
        # The time at which the link needs a step even if no input arrives.
        self.deadline = math.inf
        self.wake = partial(wake, self)
        self._broker = broker = transports.broker
        self.driver = spec.create_driver(broker)
        self._window = Window(self.driver.stream_position)
        self._source = End(transports, spec, True, self._window, self.wake)
        self._destination = End(transports, spec, False, self._window, self.wake)
        self._subscription: Subscription | None = None
        self._prefetch_count = spec.prefetch_count
        self._limit: int | None = None
        self._has_link_ids = False
        self._needs_source_update = False
        self._needs_clean_up = False
        # Whether the link may open its destination while it drains, and whether it has tried to.
        self._may_reconnect = False
        self._has_reconnected = False
        self._phase_ends_at = math.inf
        self._retry_at = math.inf
        self._retry_delay_s = FIRST_RETRY_DELAY_S
        self._backlog: int | None = None
        self._checked_at = 0.0
        # The last time at which a message was confirmed or none was pending, and the number of
        # forwarded messages at that time.
        self._progress_at = broker.now
        self._forwarded = 0
        self._was_pending = False
        self._forwarded_at_check = 0
        self._state, self._reason = STARTING, ""
        self._since_ms = broker.wall_ms()
        self._logged_state, self._logged_at = STARTING, 0.0

    # Methods called by the engine.

    def step(self) -> None:
        """Process all input and state changes since the last step."""
        self._source.read()
        self._destination.read()
        self._note_progress()
        self._release_closed_ends()
        if self.phase == ACTIVE:
            self._tend_destination()
            self._tend_source()
        self._move_messages()
        if self.phase == ACTIVE:
            self._update_state()
            self._stop_if_done()
        if self.phase != ACTIVE:
            self._continue_stopping()
        self._destination.flush()
        self._source.flush()
        times = (self._retry_at, self._source.retry_at, self._destination.retry_at)
        self.deadline = min((time for time in times if time > self._broker.now), default=math.inf)

    def tick(self, seconds: float) -> None:
        """Advance the clocks of the connections, and schedule a step."""
        for end in (self._source, self._destination):
            if end.connection is not None:
                end.connection.tick(seconds)
        self.wake()

    def on_topology_changed(self) -> None:
        """Let the driver adapt the source to the local bindings."""
        self._needs_source_update = True
        self.wake()

    def stop(self, is_removed: bool = False) -> None:
        """Stop gracefully. `is_removed` means that the link was removed from the definitions."""
        if self.phase == ACTIVE:
            # Ask for the script now, to avoid connecting if the driver has nothing to clean up.
            peer = Peer(self._source.uri, {})
            self._needs_clean_up = is_removed and self.driver.clean_up_source(peer) is not None
            self._enter(DRAINING)

    def hand_over(self) -> None:
        """Stop because another node now runs the link.

        Deleting a local destination queue moves the link too. To forward the messages in its window
        instead of requeueing them, the link may reconnect once, which declares the queue again.
        """
        if self.phase == ACTIVE:
            self._may_reconnect = self._destination.uri.is_local
            self.stop()

    def abort(self) -> None:
        """Close both ends immediately. The source redelivers the messages in the window."""
        for end in (self._source, self._destination):
            if end.connection is not None:
                end.connection.abort()
        self._release_closed_ends()
        self._enter(FINISHED)

    def has_reached_limit(self) -> bool:
        """Return whether the link has moved the number of messages that its limit specifies."""
        return self._limit is not None and self._window.forwarded >= self._limit

    def status(self) -> LinkStatus:
        """Return a snapshot of the link."""
        window, position = self._window, self.driver.stream_position
        return LinkStatus(
            spec=self.spec,
            state=self._state,
            reason=self._reason,
            since_ms=self._since_ms,
            source_uri=str(self._source.uri),
            destination_uri=str(self._destination.uri),
            forwarded=window.forwarded,
            pending=window.pending,
            remaining=None if self._limit is None else self._limit - window.forwarded,
            backlog=self._backlog,
            waiting_s=self._broker.now - self._progress_at if window.pending else 0.0,
            offset=None if position is None else position.offset,
        )

    # Connecting.

    def _release_closed_ends(self) -> None:
        window = self._window
        if self._destination.release_closed():
            window.on_destination_lost()
        if self._source.release_closed():
            self._subscription = None
            if window.is_full():
                # A server drops a client that does not read, and counts a delivery attempt for
                # every message. With a prefetch count that fits the window, that cannot recur.
                self._prefetch_count = min(max(window.count() // 2, 1), 0xFFFF)
        if self._source.connection is None and window.in_flight == 0:
            window.clear()

    def _tend_destination(self) -> None:
        end = self._destination
        if end.connection is None:
            if self._broker.now >= end.retry_at:
                end.connect()
        elif end.connection.is_idle and not end.is_ready:
            end.connection.run(self._prepare_destination(end.connection.peer))

    def _prepare_destination(self, peer: Peer) -> Script[None]:
        yield from self.driver.prepare_destination(peer)
        yield m.ConfirmSelect()
        self._destination.is_ready = True

    def _tend_source(self) -> None:
        end, connection = self._source, self._source.connection
        destination = self._destination.connection if self._destination.is_ready else None
        if connection is None:
            if destination and self._window.count() == 0 and self._broker.now >= end.retry_at:
                end.connect()
        elif not connection.is_idle:
            return
        elif not end.is_ready:
            if destination is not None:
                connection.run(self._prepare_source(connection.peer, destination.peer))
        elif (script := self._next_source_script(connection)) is not None:
            connection.run(script)

    def _prepare_source(self, source: Peer, destination: Peer) -> Script[None]:
        window = self._window
        subscription = yield from self.driver.prepare_source(source, destination)
        self._subscription = subscription
        self._has_link_ids = all(
            peer.has_capability(LINK_IDS_CAPABILITY) for peer in (source, destination)
        )
        if self._limit is None:
            self._limit = subscription.limit
        window.rewriter = subscription.rewriter
        window.allowance = UNLIMITED if self._limit is None else self._limit - window.forwarded
        yield from self._measure_backlog(subscription)
        prefetch_count = self._prefetch_count
        if window.allowance < (prefetch_count or 0x10000):
            prefetch_count = window.allowance
        yield m.BasicQos(prefetch_count=prefetch_count)
        if self._should_consume():
            yield from self._consume(subscription)
        self._source.is_ready = True
        self._source.error = ""

    def _next_source_script(self, connection: LinkConnection) -> Script[None] | None:
        subscription = self._subscription
        assert subscription is not None
        if connection.is_consuming != self._should_consume():
            if connection.is_consuming:
                return self._cancel(subscription)
            if self._destination.is_ready:
                return self._consume(subscription)
        if self._needs_source_update:
            self._needs_source_update = False
            if (script := self.driver.update_source()) is not None:
                return script
        is_busy = self._backlog or self._forwarded != self._forwarded_at_check
        interval_s = BUSY_CHECK_INTERVAL_S if is_busy else CHECK_INTERVAL_S
        if self._broker.now >= self._checked_at + interval_s:
            return self._check_source(subscription)
        return None

    def _should_consume(self) -> bool:
        return self.phase == ACTIVE and self._window.allowance > 0 and self.driver.wants_messages()

    def _consume(self, subscription: Subscription) -> Script[None]:
        arguments = dict(subscription.arguments)
        if self.driver.stream_position is not None:
            arguments.update(self.driver.stream_position.subscribe(self._broker.wall_ms()))
        if self._has_link_ids:
            arguments[CONSUMER_ARGUMENT] = True
        if self._source_is_amqbroker():
            # Waiting for the destination must not cost a delivery attempt. Heartbeats detect a
            # link that has died.
            arguments.setdefault(TIMEOUT_ARGUMENT, TIME_MS_MAX)
        yield m.BasicConsume(
            queue=subscription.queue, consumer_tag=subscription.consumer_tag, arguments=arguments
        )

    def _source_is_amqbroker(self) -> bool:
        source = self._source.connection
        return source is not None and source.peer.has_capability(LINK_IDS_CAPABILITY)

    def _cancel(self, subscription: Subscription) -> Script[None]:
        yield m.BasicCancel(subscription.consumer_tag)

    def _check_source(self, subscription: Subscription) -> Script[None]:
        yield from self._measure_backlog(subscription)
        yield from self.driver.check_source() or ()

    def _measure_backlog(self, subscription: Subscription) -> Script[None]:
        length = yield from check_queue(subscription.queue)
        # The length of a stream includes the messages that the link has forwarded.
        self._backlog = length if self.driver.stream_position is None else None
        self._checked_at = self._broker.now
        self._forwarded_at_check = self._forwarded

    # Moving messages.

    def _move_messages(self) -> None:
        window = self._window
        source, destination = self._source.connection, self._destination.connection
        if source is None or source.state != OPEN:
            return
        if source.outbox.size() < OUTBOX_BYTES_MAX:
            window.acknowledge(source.outbox)
        if destination is not None and destination.state == OPEN and self._destination.is_ready:
            self._retry_when_due()
            keeps_link_ids = not self._has_link_ids or destination.peer.has_capability(
                LINK_IDS_CAPABILITY
            )
            window.send(destination.outbox, destination.payload_size_max, keeps_link_ids)

    def _retry_when_due(self) -> None:
        now = self._broker.now
        if not self._window.awaits_retry:
            self._retry_at = math.inf
        elif self._retry_at == math.inf:
            self._retry_at = now + self._retry_delay_s
            delay_max_s = self.spec.reconnect_delay_s or LinkSpec.reconnect_delay_s
            self._retry_delay_s = min(2 * self._retry_delay_s, delay_max_s)
        elif now >= self._retry_at and self._window.in_flight == 0:
            self._retry_at = math.inf
            self._window.retry()

    def _note_progress(self) -> None:
        window = self._window
        if window.forwarded != self._forwarded or window.pending == 0 or not self._was_pending:
            self._progress_at = self._broker.now
        if window.forwarded != self._forwarded or window.pending == 0:
            self._forwarded = window.forwarded
            self._retry_delay_s = FIRST_RETRY_DELAY_S
            # A destination that fails because of a message accepts every new connection, so only a
            # confirm shows that it has recovered.
            if self._destination.is_ready:
                self._destination.error = ""
        self._was_pending = window.pending > 0

    # The reported state.

    def _update_state(self) -> None:
        state, reason = TERMINATED, self._destination.error or self._source.error
        if not reason and self._source.is_ready:
            reason = self._why_blocked()
            state = BLOCKED if reason else RUNNING
        elif not reason:
            # An attempt is in progress, and has not failed yet.
            return
        if (state, reason) == (self._state, self._reason):
            return
        if state != self._state:
            self._since_ms = self._broker.wall_ms()
        self._state, self._reason = state, reason
        self._log_state()

    def _why_blocked(self) -> str:
        window, destination = self._window, self._destination.connection
        if destination is not None and destination.blocked_reason:
            return f"the destination blocks publishers: {destination.blocked_reason}"
        if window.rejected:
            return "the destination rejects messages: a queue is full or unavailable"
        if window.oversized_bytes:
            return (
                f"the next message has {window.oversized_bytes} bytes, more than "
                "limits.message_size_bytes_max allows: raise the limit and restart the link"
            )
        if self._broker.now - self._progress_at >= CONFIRM_PATIENCE_S:
            return f"the destination has confirmed nothing for over {CONFIRM_PATIENCE_S:g} s"
        return ""

    def _log_state(self) -> None:
        now, link = self._broker.now, self.spec.id
        # A slow consumer behind a full queue blocks and unblocks the link many times a second.
        is_brief_change = self._state != TERMINATED and self._logged_state in (RUNNING, BLOCKED)
        if is_brief_change and now < self._logged_at + LOG_INTERVAL_S:
            return
        self._logged_state, self._logged_at = self._state, now
        if self._state == RUNNING:
            level, text = log.INFO, f"is running: {self._source.uri} -> {self._destination.uri}"
        else:
            verb = "is blocked" if self._state == BLOCKED else "has failed"
            level, text = log.WARNING, f"{verb}: {self._reason}"
        self._broker.log(level, f"{link} {text}", vhost=link.vhost, link=link.name)

    # Stopping.

    def _stop_if_done(self) -> None:
        self.has_given_up = math.inf in (self._source.retry_at, self._destination.retry_at)
        if self.has_given_up or self.has_reached_limit():
            self.stop()

    def _enter(self, phase: str) -> None:
        self.phase = phase
        self.deadline = math.inf
        self._phase_ends_at = self._broker.now + PHASE_TIMEOUTS_S.get(phase, math.inf)
        self.wake()

    def _continue_stopping(self) -> None:
        is_overdue = self._broker.now >= self._phase_ends_at
        if self.phase == DRAINING and (self._drain() or is_overdue):
            self._release_messages()
            if not self._needs_clean_up:
                self._close_source()
                return
            if self._source.connection is None:
                self._source.connect()
            self._enter(CLEANING_UP)
        elif self.phase == CLEANING_UP and (self._clean_up() or is_overdue):
            self._close_source()
        elif self.phase == CLOSING and (
            is_overdue or not (self._source.connection or self._destination.connection)
        ):
            self.abort()

    def _close_source(self) -> None:
        if self._source.connection is not None:
            self._source.connection.close()
        self._enter(CLOSING)

    def _drain(self) -> bool:
        """Cancel the consumer, and return whether no more confirms can be expected."""
        window, source = self._window, self._source.connection
        if source is None or source.state != OPEN or window.awaits_retry:
            return window.in_flight == 0
        if not (self._destination.is_ready or self._reconnect_destination()):
            return window.in_flight == 0
        if source.is_idle and source.is_consuming and self._subscription is not None:
            source.run(self._cancel(self._subscription))
        return source.is_idle and window.pending == 0

    def _reconnect_destination(self) -> bool:
        """Make or continue the one attempt that `hand_over` allows. Return whether there is one."""
        end = self._destination
        if not self._may_reconnect or (end.connection is None and self._has_reconnected):
            return False
        if end.connection is None:
            self._has_reconnected = True
            end.connect()
        self._tend_destination()
        return True

    def _release_messages(self) -> None:
        """Close the destination, and acknowledge the messages that it has confirmed."""
        if self._destination.connection is not None:
            self._destination.connection.close()
        self._window.on_destination_lost()
        source = self._source.connection
        if source is not None and source.state == OPEN:
            self._window.acknowledge_before_closing(source.outbox)

    def _clean_up(self) -> bool:
        """Run the driver's clean-up script, and return whether it has ended."""
        source = self._source.connection
        if source is not None and source.is_idle and self._needs_clean_up:
            self._needs_clean_up = False
            if (script := self.driver.clean_up_source(source.peer)) is not None:
                source.run(script)
        return source is None or source.is_idle
