"""Commands that start, list and cancel message moves between queues (see transfer/moves.py)."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Mapping
from functools import partial
from typing import Annotated, Final, NamedTuple, final

import anyio

from amqbroker.admin.confirms import NACK_ERROR_TEXT
from amqbroker.admin.registry import Commands, On, Result, Rows, Since
from amqbroker.core.broker import Broker
from amqbroker.core.requesters import Requester
from amqbroker.errors import AmqpError, DiskError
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
from amqbroker.management.lookup import find_vhost
from amqbroker.management.session import queue_down_reason, queue_full_text
from amqbroker.management.users import find_user
from amqbroker.management.values import field_value_error
from amqbroker.queues.limits import REFUSED as NOT_TAKEN
from amqbroker.queues.placement import REMOTE_LEADER
from amqbroker.server.authentication import SERVICE_FAILED
from amqbroker.server.runner import Runner
from amqbroker.sessions.access import locked_error
from amqbroker.transfer.moves import SKIPPED_MAX, InFlightMessage, Move
from amqbroker.transfer.selection import Selection

# The maximum number of messages that a move has in flight.
BATCH_SIZE: Final = 100
# The maximum number of messages that a move examines per turn.
MESSAGES_SCANNED_PER_TURN: Final = 1000
# The number of batches per second in a rate-limited move.
BATCHES_PER_SECOND: Final = 10
# The delay before retrying when the destination refuses messages or an alarm is on.
RETRY_S: Final = 1.0
# The number of finished moves that `list_moves` remembers.
FINISHED_MOVES_MAX: Final = 100

RUNNING: Final = "running"
WAITING: Final = "waiting"
DONE: Final = "done"
CANCELLED: Final = "cancelled"
FAILED: Final = "failed"

COLUMNS: Final = (
    *("vhost", "name", "destination", "state", "moved", "skipped", "left", "rate", "reason"),
)

logger = logging.getLogger("amqbroker")


class MoveRequest(NamedTuple):
    """The arguments of `move_messages` that define the move."""

    vhost: str
    name: str
    destination: str
    rate: int
    limit: int
    where: Mapping[str, object]
    user: str
    expires_at_ms: int


@final
class MoveProgress:
    """The state of a running or finished move."""

    def __init__(self, request: MoveRequest, move: Move, requester: Requester | None) -> None:
        self.requester = requester
        self.vhost = request.vhost
        self.name = request.name
        self.destination = request.destination
        self.rate = request.rate
        self.move = move
        # The maximum number of messages to move.
        self.message_limit = request.limit or sys.maxsize
        self.state = RUNNING
        # The reason why the move is waiting or has failed, or "".
        self.reason = ""
        self.cancel_requested = asyncio.Event()
        self.finished = asyncio.Event()
        # The earliest time for the next batch of a rate-limited move.
        self.next_batch_at = 0.0

    def key(self) -> tuple[str, str]:
        """Return the virtual host and name of the source queue."""
        return self.vhost, self.name

    def result(self) -> Result:
        """Return the counters for the response to `move_messages` or `cancel_move`."""
        move = self.move
        return {
            "messages": move.moved_count,
            "skipped": move.skipped_count,
            "dropped": move.targets.dropped_count(),
            "warning": move.warning(),
        }

    def row(self) -> list[object]:
        """Return this move's row for `list_moves`."""
        move = self.move
        left = 0 if self.finished.is_set() else max(move.remaining_count, 0)
        counters = [move.moved_count, move.skipped_count, left, self.rate]
        reason = "; ".join([text for text in (self.reason, move.warning()) if text])
        return [self.vhost, self.name, self.destination, self.state, *counters, reason]


@final
class MoveCommands:
    """The commands `move_messages`, `list_moves` and `cancel_move`."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        # The running and recently finished moves, oldest first, by (virtual host, source queue).
        self._moves: dict[tuple[str, str], MoveProgress] = {}
        commands.add(On.LEADER, self.move_messages)
        commands.add(On.ALL_NODES, self.list_moves)
        commands.add(On.LEADER, self.cancel_move)

    async def move_messages(
        self,
        vhost: str,
        name: str,
        destination: str,
        rate: Annotated[int, Since(3, essential=True)] = 0,
        count: Annotated[int, Since(3, essential=True)] = 0,
        where: Annotated[Mapping[str, object], Since(3, essential=True)] = {},
        wait: Annotated[bool, Since(3, essential=True)] = True,
        user: Annotated[str, Since(3)] = "",
        expires_at_ms: Annotated[int, Since(5)] = 0,
    ) -> Result:
        """Move messages to another queue, or return dead letters to their original queues."""
        request = MoveRequest(vhost, name, destination, rate, count, where, user, expires_at_ms)
        progress = self._runner.administer(lambda broker: self._register_move(broker, request))
        if wait:
            await self._run(progress, may_wait=False)
        else:
            self._runner.start(self._run_in_background, progress)
        return progress.result()

    async def list_moves(self, vhost: str = "") -> Rows:
        """List the running and the recently finished moves."""
        found = [each for each in self._moves.values() if vhost in ("", each.vhost)]
        return Rows(list(COLUMNS), iter([each.row() for each in found]))

    async def cancel_move(self, vhost: str, name: str) -> Result:
        """Cancel a move. Messages that are already in flight still reach the destination."""
        progress = self._moves.get((vhost, name))
        if progress is None or progress.finished.is_set():
            text = f"no messages are being moved out of queue '{name}'"
            raise ManagementError(NOT_FOUND, text)
        progress.cancel_requested.set()
        await progress.finished.wait()
        return progress.result()

    def _register_move(self, broker: Broker, request: MoveRequest) -> MoveProgress:
        """Validate a request and register its move. Raises ManagementError."""
        vhost = find_vhost(broker, request.vhost)
        name, destination = request.name, request.destination
        queue = find_queue(broker, vhost.name, name)
        target = find_queue(broker, vhost.name, destination) if destination else None
        if name == destination:
            raise ManagementError(BAD_ARGUMENT, "the source and the destination are the same queue")
        for option, number in (("rate", request.rate), ("count", request.limit)):
            if number < 0:
                text = f"{option} must be 0 or greater, not {number}"
                raise ManagementError(BAD_ARGUMENT, text)
        previous = self._moves.get((vhost.name, name))
        if previous is not None and not previous.finished.is_set():
            text = (
                f"messages are already being moved out of queue '{name}': wait or use cancel_move"
            )
            raise ManagementError(REFUSED, text)
        user = find_user(broker, request.user) if request.user else None
        selection = _parse_selection(dict(request.where))
        if queue.owner != 0:
            raise refused_error(locked_error(name, vhost.name))
        if queue.type.retains_messages:
            text = f"messages cannot be moved out of stream '{name}': copy them with a shovel"
            raise ManagementError(REFUSED, text)
        if queue.role == REMOTE_LEADER:
            raise leader_changed_error(name)
        queue.catch_up()
        move = Move(broker, vhost, queue, target, selection, user)
        requester = user and Requester(
            broker, user, request.expires_at_ms, vhost.name, name, bool(destination)
        )
        progress = MoveProgress(request, move, requester)
        self._moves.pop(progress.key(), None)
        self._moves[progress.key()] = progress
        return progress

    async def _run_in_background(self, progress: MoveProgress) -> None:
        """Run a move in the background, and log a warning if the move fails."""
        try:
            await self._run(progress, may_wait=True)
        except (ManagementError, DiskError):
            pass
        except Exception:  # A bug in one move must not stop the broker.
            logger.exception("an internal error aborted a move: please report this as a bug")
        if progress.state == FAILED:
            logger.warning(
                "moving messages out of queue '%s' in vhost '%s' failed after %d messages: %s",
                *(progress.name, progress.vhost, progress.move.moved_count, progress.reason),
            )

    async def _run(self, progress: MoveProgress, *, may_wait: bool) -> None:
        """Run a move to completion. Raises ManagementError or DiskError.

        If the destination refuses messages or an alarm is on, retry if `may_wait` is set, and fail
        otherwise.
        """
        state = CANCELLED
        try:
            await self._move_batches(progress, may_wait=may_wait)
            if not progress.cancel_requested.is_set():
                state = DONE
        except (ManagementError, DiskError) as error:
            state, progress.reason = FAILED, str(error.args[-1])
            raise
        finally:
            self._runner.administer(lambda _: progress.move.end())
            progress.state = state
            progress.finished.set()
            ended = [key for key, each in self._moves.items() if each.finished.is_set()]
            for key in ended[:-FINISHED_MOVES_MAX]:
                del self._moves[key]

    async def _move_batches(self, progress: MoveProgress, *, may_wait: bool) -> None:
        move, runner = progress.move, self._runner
        while not progress.cancel_requested.is_set() and not runner.is_stopping:
            if progress.rate:
                await anyio.sleep(max(0.0, progress.next_batch_at - runner.now))
            _check_access(progress)
            if runner.node.broker.alarm_reason:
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
            if progress.rate:
                begin = max(progress.next_batch_at, runner.now - 1 / BATCHES_PER_SECOND)
                progress.next_batch_at = begin + (move.moved_count - moved) / progress.rate
            if move.is_aborted():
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

    async def _back_off(self, progress: MoveProgress, reason: str, *, may_wait: bool) -> None:
        """Pause before the next attempt if `may_wait` is set; otherwise raise ManagementError."""
        if not may_wait:
            moved = progress.move.moved_count
            raise ManagementError(REFUSED, f"{reason} (moved so far: {moved})" if moved else reason)
        progress.state, progress.reason = WAITING, reason
        with anyio.move_on_after(RETRY_S):
            await progress.cancel_requested.wait()
        progress.state, progress.reason = RUNNING, ""


def _check_access(progress: MoveProgress) -> None:
    """Raise ManagementError if the user who started the move may no longer do so."""
    refusal = "" if progress.requester is None else progress.requester.refusal()
    if refusal:
        moved = progress.move.moved_count
        raise ManagementError(ACCESS_REFUSED, f"{refusal} (moved so far: {moved})")


def _send_batch(move: Move, count: int, _broker: Broker) -> int:
    return move.send_batch(count, MESSAGES_SCANNED_PER_TURN)


def _parse_selection(where: dict[str, object]) -> Selection:
    """Parse the `where` filter. Raises ManagementError."""
    problem = field_value_error(where, "where")
    if problem is not None:
        raise ManagementError(BAD_ARGUMENT, f"{problem[0]}: {problem[1]}")
    try:
        return Selection(where)
    except AmqpError as error:
        raise ManagementError(BAD_ARGUMENT, error.explanation) from None


def _abort_error(move: Move) -> ManagementError:
    """Return the error for a move that ended early."""
    if move.lost_leadership:
        return leader_changed_error(move.queue.name)
    if move.has_check_failed():
        return retryable_refusal(SERVICE_FAILED)
    if move.queue.deleted:
        return ManagementError(REFUSED, f"queue '{move.queue.name}' was deleted")
    text = f"{SKIPPED_MAX:,} messages were skipped, which is the limit: move or consume some first"
    return ManagementError(REFUSED, text)


def _refusal_reason(broker: Broker, move: Move, sent: InFlightMessage) -> str:
    """Return the reason why the destination refused a message."""
    target = sent.target
    if target.deleted:
        return f"queue '{target.name}' was deleted"
    reason = NACK_ERROR_TEXT if sent.position != NOT_TAKEN else queue_full_text(broker)
    return queue_down_reason(broker, target, move.vhost) or reason
