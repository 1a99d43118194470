"""A running link: the rules for connecting, consuming, retrying and stopping.

1. The destination is opened and checked first. Only then does the link consume (intake.py).
2. A message is acknowledged only after its confirm (window.py).
3. If the destination fails, the source stays open. The unconfirmed messages are sent again in order
   on a new connection. After a nack, they are retried with exponential backoff.
4. If the source fails, the link waits for the outstanding confirms, drops the window, and starts
   again at rule 1.
5. To stop, the link waits for the outstanding confirms, acknowledges and closes. If returning the
   other messages would do harm, it first cancels its consumer and forwards them too.

Input only changes the state of a connection or of the window, and wakes the link. All decisions are
made in `step`, which runs at most once per turn.
"""

import math
from collections.abc import Callable
from enum import StrEnum
from typing import Final, final

from amqbroker.errors import CONNECTION_FORCED, FRAME_ERROR, INTERNAL_ERROR, PRECONDITION_FAILED
from amqbroker.queues.limits.public import UNLIMITED
from amqbroker.runtime import log
from amqbroker.runtime.throttles import LogThrottle
from amqbroker.transfer.relay.connection import ConnectionState, LinkConnection
from amqbroker.transfer.relay.ends import End, Transports
from amqbroker.transfer.relay.intake import Intake
from amqbroker.transfer.relay.progress import ProgressWriter, saved_progress
from amqbroker.transfer.relay.refusals import explain_refusal, explain_unreadable
from amqbroker.transfer.relay.screening import Screening
from amqbroker.transfer.relay.scripts import Script
from amqbroker.transfer.relay.spec import DEFAULT_RECONNECT_DELAY_S, LinkSpec, Peer
from amqbroker.transfer.relay.status import BLOCKED, RUNNING, STARTING, TERMINATED, LinkStatus
from amqbroker.transfer.relay.traffic import OUTBOX_BYTES_MAX
from amqbroker.transfer.relay.window import Slot, StoredBody, Window
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Delivery

FIRST_RETRY_DELAY_S: Final = 0.1
# The time without a confirm after which a link counts as blocked.
CONFIRM_PATIENCE_S: Final = 10.0
# The interval at which the number of messages in flight is adapted to the destination.
PACING_INTERVAL_S: Final = 2.0
# The time after a nack for which a destination that does not keep the order gets single messages.
SERIAL_S: Final = 60.0
# The interval at which a message that the destination has refused is offered again.
REFUSAL_RETRY_S: Final = 60.0
# The shortest interval between log lines about a link that alternates between running and blocked.
LOG_INTERVAL_S: Final = 10.0


class Phase(StrEnum):
    """The phases of a link's life cycle."""

    ACTIVE = "active"
    DRAINING = "draining"
    CLEANING_UP = "cleaning up"
    CLOSING = "closing"
    FINISHED = "finished"


# The longest time that a stopping link spends in the last phases.
PHASE_TIMEOUTS_S: Final = {Phase.CLEANING_UP: 10.0, Phase.CLOSING: 2.0}
# How long a draining link waits without progress, if messages are in flight and if none are. A
# paused link waits without a limit.
IN_FLIGHT_PATIENCE_S: Final = 60.0
DRAIN_PATIENCE_S: Final = 5.0


@final
class Waker:
    """The function with which a link and its parts schedule the link's next step."""

    __slots__ = ("_link", "_schedule")

    def __init__(self, link: Link, schedule: Callable[[Link], None]) -> None:
        self._link: Link | None = link
        self._schedule = schedule

    def __call__(self) -> None:
        if self._link is not None:
            self._schedule(self._link)

    def detach(self) -> None:
        """Forget a finished link, so that reference counting can free it."""
        self._link = None


@final
class Link:
    """One run of a link on this node, from its start until it is stopped or its settings change."""

    def __init__(
        self, transports: Transports, spec: LinkSpec, wake: Callable[[Link], None]
    ) -> None:
        """Create the link. Calling `wake` schedules a call to `step`."""
        self.spec = spec
        self.phase = Phase.ACTIVE
        # Whether the link has stopped itself because an end failed and must not reconnect.
        self.has_given_up = False
        # The time at which the link needs a step even if no input arrives.
        self.deadline = math.inf
        self.wake = Waker(self, wake)
        self._broker = broker = transports.broker
        self.driver = spec.create_driver(broker)
        self._position = self.driver.stream_position or self.driver.tentative_position
        self._window = Window(self._position)
        self._source = End(transports, spec, True, self._window, self.wake)
        self._destination = End(transports, spec, False, self._window, self.wake)
        self._saving = transports.saving
        self._progress = ProgressWriter(broker, spec)
        name = f"{spec.id.name} {self._progress.token or broker.random.getrandbits(64)}"
        self.intake = Intake(broker, spec, self.driver, self._window, name)
        saved = saved_progress(broker, spec)
        remaining = saved.get("remaining")
        # The number of messages that this run has to move.
        self._limit = remaining if isinstance(remaining, int) else None
        if self._position is not None:
            self._position.restore(saved)
        self._replacements = 0
        # While the count is being written, the number of forwarded messages that it covers.
        self._saving_count: int | None = None
        self._has_declared_source = False
        self._needs_source_update = False
        self._needs_clean_up = False
        self._is_patient = False
        self._has_returned_messages = False
        self._is_refused = False
        # The only message in flight when the destination last closed with an error.
        self._blamed: Delivery | None = None
        # The time of the last confirm, or at which the link began to stop if that is later.
        self._waiting_since = 0.0
        self._serial_until = self._paced_at = 0.0
        self._phase_ends_at = math.inf
        self._retry_at = math.inf
        self._retry_delay_s = FIRST_RETRY_DELAY_S
        # The last time at which a message was confirmed or none was pending, and the number of
        # forwarded messages at that time.
        self._progress_at = broker.now
        self._forwarded = 0
        self._was_pending = False
        self._state, self._reason = STARTING, ""
        self._since_ms = broker.wall_ms()
        self._logged_state = STARTING
        self._log_throttle = LogThrottle(LOG_INTERVAL_S)

    # Methods called by the engine.

    def step(self) -> None:
        """Process all input and state changes since the last step."""
        self._source.read()
        self._destination.read()
        self._note_progress()
        self._release_closed_ends()
        if self.phase == Phase.ACTIVE:
            self._tend_destination()
            self._tend_source()
        self._move_messages()
        self._follow_stream()
        if self.phase == Phase.ACTIVE:
            self._update_state()
            self._stop_if_done()
        if self.phase != Phase.ACTIVE:
            self._continue_stopping()
        self._destination.flush()
        self._source.flush()
        times = (
            self._retry_at,
            self._source.retry_at,
            self._destination.retry_at,
            self.intake.deadline(),
        )
        self.deadline = min((time for time in times if time > self._broker.now), default=math.inf)

    def tick(self, seconds: float) -> None:
        """Advance the clocks of the connections, and schedule a step unless the link is idle."""
        for end in (self._source, self._destination):
            if end.connection is not None:
                end.connection.tick(seconds)
        if self._broker.now >= self._paced_at + PACING_INTERVAL_S:
            self._paced_at = self._broker.now
            self._window.limit_in_flight()
        if not self._is_idle():
            self.wake()

    def _is_idle(self) -> bool:
        """Return whether the link runs, has no messages, and has nothing to do without input."""
        if self.phase != Phase.ACTIVE or self._state != RUNNING or self._window.count() > 0:
            return False
        driver, intake = self.driver, self.intake
        if driver.stream_position is not None or driver.follows_demand or intake.is_fragile:
            return False
        source, destination = self._source.connection, self._destination.connection
        return (
            source is not None
            and source.is_consuming
            and destination is not None
            and all(each.is_idle and each.outbox.size() == 0 for each in (source, destination))
            and not intake.is_check_due()
        )

    def body_bytes(self) -> int:
        return self._window.body_bytes()

    def on_topology_changed(self) -> None:
        """Let the driver adapt the source to the local bindings."""
        if self.driver.follows_topology:
            self._needs_source_update = True
            self.wake()

    def stop(self, is_removed: bool = False, is_paused: bool = False) -> None:
        """Stop gracefully, because the link was removed, paused, changed or moved."""
        self._is_patient = is_paused
        if self.phase == Phase.ACTIVE:
            # Ask for the script now, to avoid connecting if the driver has nothing to clean up.
            script = self.driver.clean_up_source(Peer(self._source.uri, {}), False)
            self._needs_clean_up = is_removed and script is not None
            self._waiting_since = self._broker.now
            if self._destination.uri.is_local and not self._is_refused:
                # Deleting a local destination queue moves the link. Connecting declares it again.
                self._destination.retry_at = 0.0
            self._enter(Phase.DRAINING)

    def abort(self) -> None:
        """Close both ends immediately. The source redelivers the messages in the window."""
        for end in (self._source, self._destination):
            if end.connection is not None:
                end.connection.abort()
        self._release_closed_ends()
        self._saving.pop(self.wake, None)
        self._enter(Phase.FINISHED)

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
            forwarded=window.forwarded - window.dropped,
            dropped=window.dropped,
            pending=window.pending,
            remaining=None if self._limit is None else self._limit - window.forwarded,
            backlog=self.intake.backlog,
            waiting_s=self._broker.now - self._progress_at if window.pending else 0.0,
            offset=None if position is None else position.offset,
            offset_checksum="" if position is None else position.checksum,
            is_yielding=self.driver.is_yielding(),
            own_queue=self.driver.own_queue(),
            is_refused=self._is_refused or window.unreadable is not None,
        )

    # Methods called by the spool.

    def storable_slots(self) -> list[Slot]:
        return self._window.storable_slots() if self._source.uri.is_local else []

    def store_body(self, slot: Slot, stored: StoredBody) -> None:
        self._window.store(slot, stored)
        self._source.count_window()

    def fetch_again(self) -> None:
        """Have the source redeliver the window, because a stored body is unreadable."""
        self._source.reconnect()

    # Connecting.

    def _release_closed_ends(self) -> None:
        window, destination = self._window, self._destination.connection
        if destination is not None and self._destination.release_closed():
            if destination.close_code not in (0, CONNECTION_FORCED):
                self._on_refusal(destination.close_code)
            window.on_destination_lost()
        if self._source.release_closed():
            self.intake.on_source_lost()
        if self._source.connection is None and window.in_flight == 0:
            window.clear()
            self._saving_count = None
            self._is_refused = False

    def _on_refusal(self, code: int) -> None:
        """Name the message for which the destination has closed the channel."""
        end, delivery = self._destination, self._window.blame()
        previous, self._blamed = self._blamed, delivery
        # RabbitMQ reports a message that it cannot parse like a failure of its own.
        is_repeated = code == INTERNAL_ERROR and delivery is previous
        if delivery is None or (code >= 500 and code != FRAME_ERROR and not is_repeated):
            return
        self._is_refused = True
        end.error = explain_refusal(end.error, delivery)
        if code in (PRECONDITION_FAILED, FRAME_ERROR):
            end.retry_at = max(end.retry_at, self._broker.now + REFUSAL_RETRY_S)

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
        self._window.screening = None if peer.supports_links else Screening()
        self._destination.is_ready = True

    def _tend_source(self) -> None:
        end, connection = self._source, self._source.connection
        destination = self._destination.connection if self._destination.is_ready else None
        if connection is None:
            is_needed = destination or self.driver.collects_early
            if is_needed and self._window.count() == 0 and self._broker.now >= end.retry_at:
                self._has_declared_source = False
                end.connect()
        elif not connection.is_idle:
            return
        elif not end.is_ready:
            if destination is not None:
                connection.run(self._prepare_source(connection.peer, destination.peer))
            elif self.driver.collects_early and not self._has_declared_source:
                self._has_declared_source = True
                connection.run(self.driver.declare_source(connection.peer))
        elif (script := self._next_source_script(connection)) is not None:
            connection.run(script)

    def _prepare_source(self, source: Peer, destination: Peer) -> Script[None]:
        window = self._window
        subscription = yield from self.driver.prepare_source(source, destination)
        if self._limit is None:
            self._limit = subscription.limit
        window.rewriter = subscription.rewriter
        window.allowance = UNLIMITED if self._limit is None else self._limit - window.forwarded
        has_link_ids = source.supports_link_ids and destination.supports_link_ids
        yield from self.intake.begin(subscription, source, has_link_ids)
        assert self._source.connection is not None
        yield from self._next_consumer_script(self._source.connection) or ()
        self._source.is_ready = True
        self._source.error = ""

    def _next_consumer_script(self, source: LinkConnection) -> Script[None] | None:
        destination = self._destination.connection if self._destination.is_ready else None
        may_start = destination is not None and not (
            self.intake.is_fragile and destination.blocked_reason
        )
        return self.intake.next_script(source, self.phase == Phase.ACTIVE, may_start)

    def _next_source_script(self, connection: LinkConnection) -> Script[None] | None:
        if (script := self._next_consumer_script(connection)) is not None:
            return script
        if self._needs_source_update and self.phase == Phase.ACTIVE:
            self._needs_source_update = False
            if (script := self.driver.update_source()) is not None:
                return script
        return self.intake.next_check(connection)

    def _follow_stream(self) -> None:
        position, link = self._position, self.spec.id
        if position is None:
            return
        if position.replacements != self._replacements:
            self._replacements = position.replacements
            text = f"{link}: the source stream was replaced, and is copied from its beginning"
            self._broker.log(log.WARNING, text, vhost=link.vhost, link=link.name)
        source = self._source.connection
        if position.must_resubscribe and source is not None and source.is_consuming:
            self._source.reconnect()
        if self._progress.is_due():
            self._save_progress()

    def _save_progress(self) -> bool:
        """Save any stream position and remaining count. Return False if they cannot be saved."""
        position = self._position
        progress = {} if position is None else position.to_table()
        if self._limit is not None:
            progress["remaining"] = self._limit - self._window.forwarded
        if not (progress or self.spec.has_stream_offset) or not self.spec.progress_key:
            return True
        return self._progress.save(progress)

    # Moving messages.

    def _move_messages(self) -> None:
        window = self._window
        source, destination = self._source.connection, self._destination.connection
        if source is None or source.state != ConnectionState.OPEN:
            return
        if self._saving_count is None:
            window.release()
        if source.outbox.size() < OUTBOX_BYTES_MAX:
            self._acknowledge(source)
        if (
            destination is None
            or destination.state != ConnectionState.OPEN
            or not self._destination.is_ready
        ):
            return
        if self.phase == Phase.ACTIVE or self._must_finish_window():
            self._retry_when_due(destination)
            is_amqbroker = destination.peer.supports_link_ids
            window.send(destination.outbox, destination.payload_size_max, is_amqbroker)

    def _acknowledge(self, source: LinkConnection) -> None:
        window = self._window
        may_acknowledge = self.intake.may_acknowledge(source, self.phase == Phase.ACTIVE)
        if window.owes_ack() and self._is_count_durable() and may_acknowledge:
            window.acknowledge(source.outbox)
            self.intake.on_acknowledged()

    def _is_count_durable(self) -> bool:
        """Save the count of a link with a limit, and return whether the write is complete."""
        if self._limit is None:
            return True
        if self._saving_count is None:
            if not self._save_progress():
                return False
            self._saving_count = self._window.forwarded
        if not self._progress.is_durable():
            self._saving[self.wake] = self._progress.is_durable
            return False
        if self._saving_count != self._window.forwarded:
            self.wake()
        self._saving_count = None
        return True

    def _retry_when_due(self, destination: LinkConnection) -> None:
        now, window = self._broker.now, self._window
        if window.rejected and not destination.peer.supports_links:
            self._serial_until = now + SERIAL_S
        window.is_serial = now < self._serial_until
        if not window.awaits_retry:
            self._retry_at = math.inf
        elif self._retry_at == math.inf:
            self._retry_at = now + self._retry_delay_s
            delay_max_s = self.spec.reconnect_delay_s or DEFAULT_RECONNECT_DELAY_S
            self._retry_delay_s = min(2 * self._retry_delay_s, delay_max_s)
        elif now >= self._retry_at and window.in_flight == 0:
            self._retry_at = math.inf
            window.retry()
            destination.resume_publishing()

    def _note_progress(self) -> None:
        window = self._window
        if window.forwarded != self._forwarded:
            self._waiting_since = self._broker.now
        if window.forwarded != self._forwarded or window.pending == 0 or not self._was_pending:
            self._progress_at = self._broker.now
        if window.forwarded != self._forwarded or window.pending == 0:
            self._forwarded = window.forwarded
            self._retry_delay_s = FIRST_RETRY_DELAY_S
            # A destination that fails because of a message accepts every new connection, so only a
            # confirm shows that it has recovered.
            if self._destination.is_ready:
                self._destination.error = ""
                self._is_refused = False
        self._was_pending = window.pending > 0

    # The reported state.

    def _update_state(self) -> None:
        state, reason = TERMINATED, self._destination.error or self._source.error
        reason = reason or self.driver.problem
        position = self.driver.stream_position
        if not reason and position is not None and position.is_in_doubt:
            state = STARTING
        elif not reason and self._source.is_ready:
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
        if state != STARTING:
            self._log_state()

    def _why_blocked(self) -> str:
        window, destination = self._window, self._destination.connection
        if destination is not None and destination.blocked_reason:
            return f"the destination blocks publishers: {destination.blocked_reason}"
        if window.rejected:
            return "the destination rejects messages: a queue is full or unavailable"
        if window.unreadable is not None:
            return explain_unreadable(window.unreadable)
        if self.intake.backlog and self.intake.lacks_room():
            return "the destination rejects messages: its queue is full"
        if self._broker.now - self._progress_at >= CONFIRM_PATIENCE_S:
            return f"the destination has confirmed nothing for over {CONFIRM_PATIENCE_S:g} s"
        return ""

    def _log_state(self) -> None:
        now, link = self._broker.now, self.spec.id
        # A slow consumer behind a full queue blocks and unblocks the link many times a second.
        is_brief_change = self._state != TERMINATED and self._logged_state in (RUNNING, BLOCKED)
        if not self._log_throttle.admit(now, is_forced=not is_brief_change):
            return
        self._logged_state = self._state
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

    def _enter(self, phase: Phase) -> None:
        self.phase = phase
        self.deadline = math.inf
        self._phase_ends_at = self._broker.now + PHASE_TIMEOUTS_S.get(phase, math.inf)
        self.wake()

    def _continue_stopping(self) -> None:
        is_overdue = self._broker.now >= self._phase_ends_at
        if self.phase == Phase.DRAINING and (self._drain() or self._has_lost_patience()):
            self._release_messages()
            if not self._needs_clean_up:
                self._close_source()
                return
            if self._source.connection is None:
                self._source.connect()
            self._enter(Phase.CLEANING_UP)
        elif self.phase == Phase.CLEANING_UP and (self._clean_up() or is_overdue):
            self._close_source()
        elif self.phase == Phase.CLOSING and (
            is_overdue or not (self._source.connection or self._destination.connection)
        ):
            self.abort()

    def _close_source(self) -> None:
        if self._source.connection is not None:
            self._source.connection.close()
        self._enter(Phase.CLOSING)

    def _must_finish_window(self) -> bool:
        """Return whether a stopping link forwards its window instead of returning it."""
        subscription = self.intake.subscription
        if subscription is None or self.phase != Phase.DRAINING or self._is_refused:
            return False
        return self.intake.is_fragile or subscription.is_temporary

    def _drain(self) -> bool:
        """Continue to stop consuming and forwarding, and return whether that is complete."""
        window, source = self._window, self._source.connection
        if source is None or source.state != ConnectionState.OPEN:
            return window.in_flight == 0
        must_finish = self._must_finish_window()
        if must_finish and window.pending:
            self._tend_destination()
        # Otherwise the consumer stays, so that the link's successor waits for its messages.
        must_cancel = must_finish or self._needs_clean_up or self.intake.is_fragile
        if must_cancel and source.is_consuming:
            if source.is_idle and (script := self._next_source_script(source)) is not None:
                source.run(script)
            return False
        if window.in_flight or (must_finish and window.pending) or not source.is_idle:
            return False
        return self._limit is None or not (window.owes_ack() or window.can_release())

    def _has_lost_patience(self) -> bool:
        window, destination = self._window, self._destination.connection
        waited_s = self._broker.now - self._waiting_since
        # This broker discards the publishes that an alarm has blocked when their connection closes.
        is_discarded = destination and destination.uri.is_local and destination.blocked_reason
        is_in_doubt = window.in_flight > 0 and not is_discarded
        if self._is_patient and (is_in_doubt or (window.pending and self._must_finish_window())):
            return False
        if waited_s < (IN_FLIGHT_PATIENCE_S if is_in_doubt else DRAIN_PATIENCE_S):
            return False
        if is_in_doubt:
            link = self.spec.id
            text = f"{link} stops with {window.in_flight} unconfirmed messages, which may repeat"
            self._broker.log(log.WARNING, text, vhost=link.vhost, link=link.name)
        return True

    def _release_messages(self) -> None:
        """Close the destination, and acknowledge the messages that it has confirmed."""
        window, source = self._window, self._source.connection
        if self._destination.connection is not None:
            self._destination.connection.close()
        window.on_destination_lost()
        self._has_returned_messages = window.pending > 0 or window.unreadable is not None
        window.release()
        is_counted = self._save_progress() or self._limit is None
        if source is not None and source.state == ConnectionState.OPEN and is_counted:
            window.acknowledge_before_closing(source.outbox)

    def _clean_up(self) -> bool:
        """Run the driver's clean-up script, and return whether it has ended."""
        source = self._source.connection
        if source is not None and source.is_idle and self._needs_clean_up:
            self._needs_clean_up = False
            if (
                script := self.driver.clean_up_source(source.peer, self._has_returned_messages)
            ) is not None:
                source.run(script)
        return source is None or source.is_idle
