"""Commands that move, delete or deliver selected messages (see transfer/moves.py)."""

import asyncio
import logging
import sys
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, final

import anyio

from amqbroker.commands.audit import DESTINATIONS, Subject, add_destinations
from amqbroker.commands.confirms import NACK_ERROR_TEXT
from amqbroker.commands.handlers.search import (
    FIRST_PLACE,
    Place,
    check_is_delayed,
    list_delay_queues,
)
from amqbroker.commands.registry import Commands, On, Result, Rows
from amqbroker.commands.resumed_moves import (
    MoveRequest,
    RunningMove,
    SuspendedMove,
    decode_move,
    store_running_move,
    take_interrupted_moves,
    take_stored_moves,
)
from amqbroker.commands.searching import find_delay_queue, parse_selection, pause, run_search
from amqbroker.core.broker import Broker
from amqbroker.core.events.audit import BROKER, Event, queue_event
from amqbroker.core.requesters import Requester
from amqbroker.errors import ChangeAbandonedError, DiskError
from amqbroker.management.access.users import find_user
from amqbroker.management.actions import find_queue
from amqbroker.management.errors import (
    ACCESS_REFUSED,
    BAD_ARGUMENT,
    NOT_FOUND,
    REFUSED,
    ManagementError,
    leader_changed_error,
    refused_error,
    retryable_refusal,
)
from amqbroker.management.findings.queue_purposes import is_for_delays
from amqbroker.management.lookup import find_vhost
from amqbroker.management.search.collectors import IDS_MAX, Extent, RetryNow
from amqbroker.management.search.walk import Search
from amqbroker.management.session import queue_down_reason, queue_full_text
from amqbroker.queues.feature import REFUSED as NOT_TAKEN
from amqbroker.queues.queue import Queue
from amqbroker.queues.state_names import DELAYED, SCHEDULED
from amqbroker.queues.states import ALL
from amqbroker.queues.stored_state import owns_state
from amqbroker.queues.waiting.public import Schedule
from amqbroker.server.auth.checks import SERVICE_FAILED
from amqbroker.server.loop.runner import Runner
from amqbroker.sessions.access.permissions import locked_error
from amqbroker.text.formats import format_count
from amqbroker.transfer.moves import (
    DELETE,
    DELIVER_NOW,
    PUBLISH,
    SKIPPED_MAX,
    InFlightMessage,
    Move,
    drops_on_arrival,
)

# The maximum number of messages that a move has in flight.
BATCH_SIZE: Final = 100
# The maximum number of messages that a move examines per turn.
MESSAGES_SCANNED_PER_TURN: Final = 1000
# The number of batches per second in a rate-limited move.
BATCHES_PER_SECOND: Final = 10
# The delay before retrying when the destination refuses messages or an alarm is on.
RETRY_S: Final = 1.0
# The time that a stopping node gives its moves to finish their batches.
SUSPEND_TIMEOUT_S: Final = 3.0
# The number of finished moves that `list_moves` remembers.
FINISHED_MOVES_MAX: Final = 100
# The maximum number of passes over the delay queues of an exchange.
SCHEDULED_PASSES_MAX: Final = 5
# The filters that usually select few messages, which a search finds sooner than a scan.
NARROW_FIELDS: Final = ("ref", "id", "message_id", "correlation_id", "body", "text")
# A move scans the whole queue if its matches exceed both thresholds below (a count and a share of
# the queue), provided that the scan can skip all other messages. Otherwise it visits each match.
BULK_MATCHES_MIN: Final = 1000
BULK_SHARE_MIN: Final = 0.05

RUNNING: Final = "running"
WAITING: Final = "waiting"
DONE: Final = "done"
CANCELLED: Final = "cancelled"
FAILED: Final = "failed"
INTERRUPTED: Final = "interrupted"
INTERRUPTED_TEXT: Final = (
    "the node crashed, so the counts may be low, and some messages may be in both queues: start "
    "the move again"
)

# Marks a result whose warning is not about messages that were skipped.
ONLY_NOTE: Final[Result] = {"is_note": True}

INTERNAL_ERROR_TEXT: Final = "an internal error aborted a move: please report this as a bug"
COLUMNS: Final = (
    *("vhost", "name", "destination", "state", "moved", "skipped", "left", "rate", "reason"),
)

logger = logging.getLogger("amqbroker")


@final
class MoveProgress:
    """The state of a running or finished move."""

    def __init__(self, request: MoveRequest, move: Move, requester: Requester | None) -> None:
        self.requester = requester
        self.request = request
        # Set if a handover or a clean stop has interrupted the move.
        self.suspended: SuspendedMove | None = None
        self.vhost = request.vhost
        self.name = request.name
        is_move = request.action == PUBLISH
        self.destination = request.destination if is_move else f"({request.action})"
        self.rate = request.rate
        self.move = move
        # The maximum number of messages to move.
        self.message_limit = request.limit or sys.maxsize
        self.state = RUNNING
        # The reason why the move is waiting or has failed, or "".
        self.reason = ""
        # The problems of the search that has chosen the messages.
        self.search_problems: list[str] = []
        self.cancel_requested = asyncio.Event()
        self.finished = asyncio.Event()
        # The earliest time for the next batch of a rate-limited move.
        self.next_batch_at = 0.0

    def key(self) -> tuple[str, str]:
        """Return the virtual host and name of the source queue."""
        return self.vhost, self.name

    def suspend(self) -> None:
        move = self.move
        self.suspended = SuspendedMove(
            self.request, move.queue.id, move.next_term, move.moved_count, move.scan.end_indexes
        )

    def store(self, broker: Broker) -> None:
        """Store the progress for the report after a crash, or delete it if the move has ended."""
        move = self.move
        if move.action == PUBLISH:
            counts = move.moved_count, move.skipped_count, max(move.remaining_count, 0)
            record = RunningMove(*self.key(), self.destination, *counts, self.rate)
            is_over = self.finished.is_set()
            store_running_move(broker.journal, move.queue.id, None if is_over else record)

    def warning(self) -> str:
        """Describe the messages that were left behind or not examined."""
        own = self.move.warning()
        others = [text for text in self.search_problems if text not in own]
        return "; ".join(filter(None, [*others, own]))

    def left_undone(self, extent: Extent | None) -> str:
        """Describe what else a finished move was asked to do, for the caller that has waited."""
        if self.move.moved_count >= self.message_limit:
            return ""
        if self.cancel_requested.is_set():
            return f"cancelled: the other messages stay in queue '{self.name}'"
        if extent is not None and extent.in_flight_count:
            count = format_count(extent.in_flight_count, "matching message")
            return f"{count} in flight could not be moved"
        return ""

    def result(self) -> Result:
        """Return the counters for the response to `move_messages` or `cancel_move`."""
        move = self.move
        return {
            "messages": move.moved_count,
            "skipped": move.skipped_count,
            "dropped": 0,
            "warning": self.warning(),
            **self.replay_destinations(),
        }

    def replay_destinations(self) -> dict[str, list[str]]:
        """Return the field that names the queues to which dead letters have returned, if any."""
        names = [] if self.destination else [each.name for each in self.move.targets.values()]
        return {DESTINATIONS: names} if names else {}

    def end_event(self) -> Event:
        """Return the event with the outcome of a move that outlives its command."""
        outcome = self.move.moved_count, self.state, self._reason_with_warning()
        event = _end_event(self.vhost, self.name, self.destination, *outcome)
        add_destinations(event, self.replay_destinations())
        return event

    def _reason_with_warning(self) -> str:
        return "; ".join([text for text in (self.reason, self.warning()) if text])

    def row(self) -> list[object]:
        """Return this move's row for `list_moves`."""
        move = self.move
        left = 0 if self.finished.is_set() else max(move.remaining_count, 0)
        counters = [move.moved_count, move.skipped_count, left, self.rate]
        reason = self._reason_with_warning()
        return [self.vhost, self.name, self.destination, self.state, *counters, reason]


@final
class MoveCommands:
    """The commands that act on selected messages, and that list and cancel such actions."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self._commands = commands
        # The running and recently finished moves, oldest first, by (virtual host, source queue).
        self._moves: dict[tuple[str, str], MoveProgress] = {}
        # The moves that the last crash has ended, until their queues have new ones.
        self._interrupted: dict[tuple[str, str], RunningMove] = {}
        self._is_stopping = False
        commands.add(On.LEADER, self.move_messages)
        commands.add(On.LEADER, self.resume_move)
        commands.add(On.ALL_NODES, self.list_moves)
        commands.add(On.LEADER, self.cancel_move)
        commands.add(On.LEADER, self.delete_messages)
        commands.add(On.LEADER, self.deliver_now)
        commands.add(On.NAMED_NODE, self.delete_scheduled, subject=Subject.SCHEDULED)
        commands.add(On.NAMED_NODE, self.deliver_scheduled, subject=Subject.SCHEDULED)
        commands.add(On.NAMED_NODE, self.take_from_delay_queue)

    async def move_messages(
        self,
        vhost: str,
        name: str,
        destination: str,
        rate: int = 0,
        count: int = 0,
        where: Mapping[str, object] = {},
        wait: bool = True,
        user: str = "",
        expires_at_ms: int = 0,
    ) -> Result:
        """Move messages to another queue, or return dead letters to their original queues."""
        request = MoveRequest(vhost, name, destination, rate, count, where, user, expires_at_ms)
        queue = find_queue(self._runner.node.broker, vhost, name)
        return await self._start(request, queue, None, wait=wait)

    async def _start(
        self, request: MoveRequest, queue: Queue, earlier: SuspendedMove | None, *, wait: bool
    ) -> Result:
        """Start a move, or the remainder of an `earlier` one."""
        is_narrow = any(field in request.where for field in NARROW_FIELDS)
        extent = await self._find_extent(request, queue) if is_narrow else None
        progress = self._runner.administer(partial(self._register_move, request, queue, extent))
        if earlier is not None:
            progress.move.moved_count = earlier.moved_count
            progress.move.scan.end_indexes = earlier.end_indexes
        if wait:
            await self._run(progress, may_wait=False)
        else:
            self._runner.start(self._run_in_background, progress)
        result = progress.result()
        if wait and (left := progress.left_undone(extent)):
            result["warning"] = "; ".join(filter(None, [progress.warning(), left]))
        if progress.suspended is not None:
            rest: Any = await self._resume(progress.suspended, wait=True)
            warning = "; ".join(filter(None, dict.fromkeys([progress.warning(), rest["warning"]])))
            result = {**rest, "warning": warning}
            if names := progress.replay_destinations().get(DESTINATIONS):
                result[DESTINATIONS] = list(dict.fromkeys(names + rest.get(DESTINATIONS, [])))
        return {**result, **_named(request.where, [] if extent is None else extent.ids)}

    async def resume_move(self, vhost: str, name: str, move: str, wait: bool) -> Result:
        """Continue a move that the queue's previous leader has suspended."""
        if wait:
            return await self._resume(decode_move(move), wait=True)
        self._runner.start(self._resume_in_background, decode_move(move))
        return {}

    def resume_stored(self) -> None:
        """Continue the moves that this node's last stop has suspended, or report a crash's."""
        broker = self._runner.node.broker
        for move in take_interrupted_moves(broker.journal):
            self._interrupted[move.vhost, move.name] = move
            counts = move.destination, move.moved_count, INTERRUPTED, INTERRUPTED_TEXT
            broker.events.record(_end_event(move.vhost, move.name, *counts))
        for suspended in take_stored_moves(broker.journal):
            self._runner.start(self._resume_in_background, suspended)

    async def suspend_all(self) -> None:
        """Let each move finish its batch, and keep it for the next start."""
        self._is_stopping = True
        with anyio.move_on_after(SUSPEND_TIMEOUT_S):
            for progress in list(self._moves.values()):
                await progress.finished.wait()
            # The moves that wait for a leader notice the stop after a turn.
            await pause(self._runner)

    async def _resume(self, move: SuspendedMove, *, wait: bool) -> Result:
        """Continue a move on the node that serves its queue next. Raises ManagementError."""
        broker, request = self._runner.node.broker, move.request
        while True:
            queue = find_queue(broker, request.vhost, request.name)
            if queue.id != move.queue_id:
                raise ManagementError(REFUSED, f"queue '{queue.name}' was deleted")
            term = 0 if queue.placement is None else queue.placement.term
            if term >= move.term and _has_running_leader_elsewhere(broker, queue):
                return await self._forward(move._replace(term=term), wait=wait)
            if self._is_stopping:
                move.store(broker.journal)
                if not wait:
                    return {}
                text = (
                    "the node is stopping: the move continues in the background after its restart"
                )
                raise ManagementError(REFUSED, f"{text} (moved so far: {move.moved_count})")
            if term >= move.term and queue.is_served():
                return await self._start(request, queue, move, wait=wait)
            await self._runner.wait_turn()

    async def _forward(self, move: SuspendedMove, *, wait: bool) -> Result:
        vhost, name = move.request.vhost, move.request.name
        if self._commands.forwarder is None:
            raise leader_changed_error(name)
        arguments = {"vhost": vhost, "name": name, "move": move.encode(), "wait": wait}
        result = await self._commands.run("resume_move", arguments)
        assert not isinstance(result, Rows), result
        return result

    async def _resume_in_background(self, move: SuspendedMove) -> None:
        try:
            await self._resume(move, wait=False)
        except ManagementError as error:
            _log_failure(move.request, move.moved_count, error.text)
        except Exception:  # A bug in one move must not stop the broker.
            logger.exception(INTERNAL_ERROR_TEXT)

    async def delete_messages(
        self,
        vhost: str,
        name: str,
        where: Mapping[str, object],
        count: int = 0,
        user: str = "",
        expires_at_ms: int = 0,
    ) -> Result:
        """Delete the ready, blocked and delayed messages that match a filter.

        Respond once the deletion is on the disks of all in-sync replicas.
        """
        _check_filter(where, "use purge_queue to delete all messages")
        request = MoveRequest(vhost, name, "", 0, count, where, user, expires_at_ms, DELETE)
        return await self._take(request, find_queue(self._runner.node.broker, vhost, name))

    async def deliver_now(self, vhost: str, name: str, where: Mapping[str, object]) -> Result:
        """Make the delayed and scheduled messages that match a filter ready."""
        broker, retry = self._runner.node.broker, RetryNow()
        selection = parse_selection(where)
        selection.states = [state for state in selection.states if state in (DELAYED, SCHEDULED)]
        search = Search(broker, find_queue(broker, vhost, name), selection, retry)
        try:
            await run_search(self._runner, search)
        finally:
            schedule = search.queue.find(Schedule)
            if schedule is not None and retry.count > 0 and owns_state(search.queue):
                self._runner.administer(lambda _: schedule.save_released())
        warnings = list(search.problems)
        if retry.has_found_no_room:
            warnings.append(f"queue '{name}' is full, so some messages keep their delay")
        if retry.count == 0 and is_for_delays(search.queue):
            warnings.append(f"queue '{name}' delays messages by their TTL, which cannot be ended")
        result: Result = {"messages": retry.count, "in_flight": 0}
        if retry.has_early_task:
            result |= {} if warnings else ONLY_NOTE
            warnings.append("a Celery worker holds a task until its ETA, even if it arrives early")
        return {**result, "warning": "; ".join(warnings), **_named(where, retry.ids)}

    async def delete_scheduled(
        self, vhost: str, exchange: str, where: Mapping[str, object]
    ) -> Result:
        """Delete the messages of a delayed exchange that match a filter."""
        _check_filter(where, "delete the exchange to delete all its messages")
        return await self._take_scheduled(vhost, exchange, where, deliver=False)

    async def deliver_scheduled(
        self, vhost: str, exchange: str, where: Mapping[str, object]
    ) -> Result:
        """Route the messages of a delayed exchange that match a filter now."""
        parse_selection(where)
        return await self._take_scheduled(vhost, exchange, where, deliver=True)

    async def take_from_delay_queue(
        self, vhost: str, name: str, where: Mapping[str, object], deliver: bool
    ) -> Result:
        """Delete or deliver the matching messages of one of this node's delay queues."""
        request = MoveRequest(vhost, name, where=where, action=DELIVER_NOW if deliver else DELETE)
        return await self._take(request, find_delay_queue(self._runner.node.broker, vhost, name))

    async def _take_scheduled(
        self, vhost: str, exchange: str, where: Mapping[str, object], *, deliver: bool
    ) -> Result:
        """Act on each delay queue of an exchange, in the order in which messages pass through them.

        A message that is on its way to the next delay queue cannot be taken, so the pass is
        repeated while there are such messages.
        """
        check_is_delayed(self._runner.node.broker, vhost, exchange)
        arguments = {"vhost": vhost, "where": where, "deliver": deliver}
        total, warnings, ids, are_notes = 0, [], [], []
        for _ in range(SCHEDULED_PASSES_MAX):
            place, in_flight, is_complete = Place(False, exchange, -ALL), 0, True
            while True:
                listed = await list_delay_queues(self._runner, self._commands, vhost)
                later = [each for each in listed if each > place and listed[each] != 0]
                place = min(later, default=FIRST_PLACE)
                if place.owner != exchange:
                    break
                given = {"name": place.name, **arguments}
                result: Any = await self._commands.run("take_from_delay_queue", given, place.node)
                total += result["messages"]
                ids += result.get("ids", [])
                in_flight += result["in_flight"]
                is_complete = is_complete and not result["in_flight"] and not result["missed"]
                if result["warning"]:
                    warnings.append(result["warning"])
                    are_notes.append("is_note" in result)
            if is_complete:
                break
            position = self._runner.administer(lambda broker: broker.journal.barrier_position())
            await self._runner.wait_durable(position)
            await pause(self._runner)
        warning = "; ".join(dict.fromkeys(warnings))
        result = {"messages": total, "in_flight": in_flight, "warning": warning}
        return {**result, **(ONLY_NOTE if warning and all(are_notes) else {}), **_named(where, ids)}

    async def _take(self, request: MoveRequest, queue: Queue) -> Result:
        """Delete or deliver the selected messages of a queue, and wait until that is durable."""
        _check_source(request, queue)
        extent = await self._find_extent(request, queue)
        count, warning = 0, "; ".join(extent.problems)
        if extent.indexes:
            # Applications cancel messages concurrently, so these actions wait for each other.
            while (other := self._running(request)) is not None and other.move.action != PUBLISH:
                await other.finished.wait()
            progress = self._runner.administer(partial(self._register_move, request, queue, extent))
            await self._run(progress, may_wait=False)
            count, warning = progress.move.moved_count, progress.warning()
            if progress.cancel_requested.is_set():
                warning = "; ".join(filter(None, [warning, progress.left_undone(None)]))
        result: Result = {"messages": count, "in_flight": extent.in_flight_count}
        is_by_age = request.action == DELETE and request.where.keys() & {"older_than", "newer_than"}
        if is_by_age and extent.future_count:
            text = f"the matches include {extent.future_count:,} scheduled for the future"
            result |= {} if warning else ONLY_NOTE
            warning = f"{warning}; {text}" if warning else text
        if queue.is_delay_queue:
            # The number of matches that have left between the search and the move.
            result["missed"] = max(extent.waiting_count - count, 0)
        return {**result, "warning": warning, **_named(request.where, extent.ids)}

    async def _find_extent(self, request: MoveRequest, queue: Queue) -> Extent:
        """Search a queue, which is much faster than the scan of a move."""
        extent = Extent(ignores_due=request.action == DELIVER_NOW)
        search = Search(self._runner.node.broker, queue, parse_selection(request.where), extent)
        await run_search(self._runner, search)
        extent.problems = search.problems
        return extent

    def _running(self, request: MoveRequest) -> MoveProgress | None:
        progress = self._moves.get((request.vhost, request.name))
        return None if progress is None or progress.finished.is_set() else progress

    async def list_moves(self, vhost: str = "") -> Rows:
        """List the running and the recently finished moves."""
        rows: list[list[object]] = [
            [*each[:3], INTERRUPTED, *each[3:], INTERRUPTED_TEXT]
            for each in self._interrupted.values()
        ]
        rows += [each.row() for each in self._moves.values()]
        return Rows(list(COLUMNS), iter([row for row in rows if vhost in ("", row[0])]))

    async def cancel_move(self, vhost: str, name: str) -> Result:
        """Cancel a move. Messages that are already in flight still reach the destination."""
        progress = self._moves.get((vhost, name))
        if progress is None or progress.finished.is_set():
            text = f"no messages are being moved out of queue '{name}'"
            raise ManagementError(NOT_FOUND, text)
        progress.cancel_requested.set()
        await progress.finished.wait()
        return progress.result()

    def _register_move(
        self, request: MoveRequest, queue: Queue, extent: Extent | None, broker: Broker
    ) -> MoveProgress:
        """Validate a request and register its move. Raises ManagementError."""
        vhost = find_vhost(broker, request.vhost)
        name, destination = request.name, request.destination
        target = find_queue(broker, vhost.name, destination) if destination else None
        if name == destination:
            raise ManagementError(BAD_ARGUMENT, "the source and the destination are the same queue")
        if self._running(request) is not None:
            text = (
                f"messages are already being moved out of queue '{name}': wait or use cancel_move"
            )
            raise ManagementError(REFUSED, text)
        user = find_user(broker, request.user) if request.user else None
        selection = parse_selection(request.where)
        _check_source(request, queue)
        queue.catch_up()
        wanted = None if extent is None or _is_bulk(extent, queue) else dict(extent.indexes)
        move = Move(broker, vhost, queue, target, selection, user, request.action, wanted)
        requester = user and Requester(
            broker, user, request.expires_at_ms, vhost.name, name, bool(destination)
        )
        progress = MoveProgress(request, move, requester)
        progress.search_problems = [] if extent is None else extent.problems
        self._moves.pop(progress.key(), None)
        self._interrupted.pop(progress.key(), None)
        self._moves[progress.key()] = progress
        progress.store(broker)
        return progress

    async def _run_in_background(self, progress: MoveProgress) -> None:
        """Run a move in the background. Record its outcome, and log a warning if it fails."""
        try:
            await self._run(progress, may_wait=True)
        except ManagementError, DiskError:
            pass
        except Exception:  # A bug in one move must not stop the broker.
            logger.exception(INTERNAL_ERROR_TEXT)
        if progress.suspended is not None:
            await self._resume_in_background(progress.suspended)
            return
        self._runner.node.broker.events.record(progress.end_event())
        if progress.state == FAILED:
            _log_failure(progress.request, progress.move.moved_count, progress.reason)

    async def _run(self, progress: MoveProgress, *, may_wait: bool) -> None:
        """Run a move to completion. Raises ManagementError or DiskError.

        If the destination refuses messages or an alarm is on, retry if `may_wait` is set, and fail
        otherwise.
        """
        state = CANCELLED
        try:
            await self._move_batches(progress, may_wait=may_wait)
            if progress.move.action != PUBLISH:
                await self._wait_for_removals(progress.move)
            if not progress.cancel_requested.is_set():
                state = DONE
        except (ManagementError, DiskError, ChangeAbandonedError) as error:
            state, progress.reason = FAILED, str(error.args[-1])
            raise
        finally:
            self._runner.administer(lambda _: progress.move.end())
            progress.state = state
            progress.finished.set()
            self._runner.administer(progress.store)
            if progress.move.queue.is_delay_queue or progress.suspended is not None:
                del self._moves[progress.key()]
            ended = [key for key, each in self._moves.items() if each.finished.is_set()]
            for key in ended[:-FINISHED_MOVES_MAX]:
                del self._moves[key]

    async def _move_batches(self, progress: MoveProgress, *, may_wait: bool) -> None:
        move, runner = progress.move, self._runner
        while not progress.cancel_requested.is_set() and not runner.is_stopping:
            if progress.rate:
                await anyio.sleep(max(0.0, progress.next_batch_at - runner.now))
            if move.action == PUBLISH and (move.next_term or self._is_stopping):
                if not progress.cancel_requested.is_set():
                    progress.suspend()
                return
            _check_access(progress)
            if runner.node.broker.alarm_reason and move.action != DELETE:
                reason = f"publishers are blocked: the broker is {runner.node.broker.alarm_reason}"
                await self._back_off(progress, reason, may_wait=may_wait)
                continue
            count = min(BATCH_SIZE, progress.message_limit - move.moved_count)
            if progress.rate:
                count = min(count, max(1, progress.rate // BATCHES_PER_SECOND))
            moved = move.moved_count
            runner.administer(partial(_send_batch, move, count))
            await self._wait_for_confirms(move)
            refused = runner.administer(lambda _: move.settle())
            runner.administer(progress.store)
            if progress.rate:
                begin = max(progress.next_batch_at, runner.now - 1 / BATCHES_PER_SECOND)
                progress.next_batch_at = begin + (move.moved_count - moved) / progress.rate
            if move.is_aborted() and not (move.action == PUBLISH and move.next_term):
                raise _abort_error(move)
            if refused:
                reason = _refusal_reason(runner.node.broker, move, refused[0])
                is_deleted = move.target is not None and move.target.deleted
                await self._back_off(progress, reason, may_wait=may_wait and not is_deleted)
            if move.is_done or move.moved_count >= progress.message_limit:
                return

    async def _wait_for_confirms(self, move: Move) -> None:
        """Wait until every message in flight is confirmed or refused. Raises DiskError."""
        await self._runner.wait_turn()
        while move.is_waiting or not move.is_batch_resolved():
            failure = self._runner.node.journal_failure()
            if failure:
                raise DiskError(failure)
            await self._runner.wait_turn()

    async def _wait_for_removals(self, move: Move) -> None:
        """Wait until no failure can bring back the messages that a move has removed."""
        if self._runner.is_stopping:
            raise retryable_refusal("the node is stopping")
        # The settlements are sent to the mirrors at the end of the turn.
        await pause(self._runner)
        await self._runner.wait_durable(self._runner.administer(lambda _: move.store_removals()))
        if move.lost_leadership:
            raise _abort_error(move)

    async def _back_off(self, progress: MoveProgress, reason: str, *, may_wait: bool) -> None:
        """Pause before the next attempt if `may_wait` is set; otherwise raise ManagementError."""
        if not may_wait:
            moved = progress.move.moved_count
            raise ManagementError(REFUSED, f"{reason} (moved so far: {moved})" if moved else reason)
        progress.state, progress.reason = WAITING, reason
        with anyio.move_on_after(RETRY_S):
            await progress.cancel_requested.wait()
        progress.state, progress.reason = RUNNING, ""


def _end_event(
    vhost: str, name: str, destination: str, moved_count: int, state: str, reason: str
) -> Event:
    details: dict[str, object] = {"messages": moved_count, "state": state}
    optional = {"destination": destination, "reason": reason}
    details |= {key: text for key, text in optional.items() if text}
    event = queue_event("move_ended", BROKER, vhost, name, details, False)
    event.queues += [destination] if destination else []
    return event


def _has_running_leader_elsewhere(broker: Broker, queue: Queue) -> bool:
    cluster = broker.cluster
    return cluster is not None and queue.leader != cluster.node_id and cluster.is_up(queue.leader)


def _log_failure(request: MoveRequest, moved_count: int, reason: str) -> None:
    logger.warning(
        "moving messages out of queue '%s' in vhost '%s' failed after %d messages: %s",
        *(request.name, request.vhost, moved_count, reason),
    )


def _named(where: Mapping[str, object], ids: list[str]) -> Result:
    """Return the field `ids` for the event log, where a ref would identify nothing."""
    return {"ids": ids[:IDS_MAX]} if "ref" in where and ids else {}


def _is_bulk(extent: Extent, queue: Queue) -> bool:
    matches, total = extent.waiting_count, int(queue.waiting_count())
    return matches > max(BULK_MATCHES_MIN, BULK_SHARE_MIN * total) and total - matches < SKIPPED_MAX


def _check_access(progress: MoveProgress) -> None:
    """Raise ManagementError if the user who started the move may no longer do so."""
    refusal = "" if progress.requester is None else progress.requester.refusal()
    if refusal:
        moved = progress.move.moved_count
        raise ManagementError(ACCESS_REFUSED, f"{refusal} (moved so far: {moved})")


def _send_batch(move: Move, count: int, _broker: Broker) -> int:
    return move.send_batch(count, MESSAGES_SCANNED_PER_TURN)


def _check_filter(where: Mapping[str, object], advice: str) -> None:
    """Raise ManagementError unless a deletion has a valid filter."""
    if parse_selection(where).selects_all:
        raise ManagementError(BAD_ARGUMENT, f"a deletion needs a filter: {advice}")


def _check_source(request: MoveRequest, queue: Queue) -> None:
    """Raise ManagementError unless this node can take the requested messages out of the queue."""
    name = request.name
    for option, number in (("rate", request.rate), ("count", request.limit)):
        if number < 0:
            raise ManagementError(BAD_ARGUMENT, f"{option} must be 0 or greater, not {number}")
    if queue.owner != 0:
        raise refused_error(locked_error(name, request.vhost))
    if queue.type.retains_messages:
        text = f"messages cannot be moved out of stream '{name}': copy them with a shovel"
        if request.action == DELETE:
            text = f"messages cannot be deleted from stream '{name}': only retention removes them"
        raise ManagementError(REFUSED, text)
    if not queue.is_served():
        raise leader_changed_error(name)


def _abort_error(move: Move) -> ManagementError:
    """Return the error for a move that ended early."""
    if move.lost_leadership:
        return leader_changed_error(move.queue.name)
    if move.has_check_failed():
        return retryable_refusal(SERVICE_FAILED)
    if move.queue.deleted:
        return ManagementError(REFUSED, f"queue '{move.queue.name}' was deleted")
    text = f"{SKIPPED_MAX:,} messages were skipped, which is the limit: select by id or by ref"
    return ManagementError(REFUSED, text)


def _refusal_reason(broker: Broker, move: Move, sent: InFlightMessage) -> str:
    """Return the reason why the destination refused a message."""
    target = sent.target
    if target.deleted:
        return f"queue '{target.name}' was deleted"
    if drops_on_arrival(target):
        return f"queue '{target.name}' has a time to live of 0, and would drop the messages"
    reason = NACK_ERROR_TEXT if sent.position != NOT_TAKEN else queue_full_text(broker)
    return queue_down_reason(broker, target, move.vhost) or reason
