"""Moves of messages between queues (transfer/moves.py), turn by turn, and how far they are."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Mapping
from functools import partial
from typing import Annotated, Final, NamedTuple, final

import anyio

from amqbroker.admin.confirms import TURNED_DOWN
from amqbroker.admin.registry import Commands, On, Result, Rows, Since
from amqbroker.core.broker import Broker
from amqbroker.errors import AmqpError, DiskError
from amqbroker.management.actions import find_queue
from amqbroker.management.errors import (
    BAD_ARGUMENT,
    NOT_FOUND,
    REFUSED,
    ManagementError,
    led_elsewhere,
    refusal,
)
from amqbroker.management.lookup import find_vhost
from amqbroker.management.session import full_queue, why_down
from amqbroker.management.users import find_user
from amqbroker.management.values import problem_of
from amqbroker.queues.limits import REFUSED as NOT_TAKEN
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.server.runner import Runner
from amqbroker.sessions.access import locked
from amqbroker.transfer.moves import HELD_MAX, Move, Sent
from amqbroker.transfer.selection import Selection

# Messages that are under way at once, and those that one turn looks at.
AT_ONCE: Final = 100
LOOKS_A_TURN: Final = 1000
# With a rate, so many batches go a second.
BATCHES_A_SECOND: Final = 10
# How long a move waits for a queue that refuses messages.
RETRY_S: Final = 1.0
# Moves that are over, and are listed all the same.
ENDED_MAX: Final = 100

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


@final
class Progress:
    """A move as administrators see it."""

    def __init__(self, request: MoveRequest, move: Move) -> None:
        self.vhost = request.vhost
        self.name = request.name
        self.destination = request.destination
        self.rate = request.rate
        self.move = move
        # The number of messages to move at most.
        self.count = request.limit or sys.maxsize
        self.state = RUNNING
        # Why it waits, or failed.
        self.reason = ""
        self.must_end = asyncio.Event()
        self.has_ended = asyncio.Event()
        # With a rate: when the next messages may go.
        self.next_at = 0.0

    def key(self) -> tuple[str, str]:
        """The queue that the messages come from."""
        return self.vhost, self.name

    def result(self) -> Result:
        """The figures for whoever waits for the end."""
        move = self.move
        return {
            "messages": move.moved,
            "skipped": move.skipped,
            "dropped": move.targets.dropped(),
            "warning": move.warning(),
        }

    def row(self) -> list[object]:
        """The values of COLUMNS."""
        move = self.move
        left = 0 if self.has_ended.is_set() else max(move.left, 0)
        figures = [move.moved, move.skipped, left, self.rate]
        reason = "; ".join([text for text in (self.reason, move.warning()) if text])
        return [self.vhost, self.name, self.destination, self.state, *figures, reason]


@final
class MoveCommands:
    """The commands of one broker."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        # By their queues, the newest last.
        self._moves: dict[tuple[str, str], Progress] = {}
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
    ) -> Result:
        """Move messages to another queue, or back to the queues where they died."""
        request = MoveRequest(vhost, name, destination, rate, count, where, user)
        progress = self._runner.administer(lambda broker: self._begin(broker, request))
        if wait:
            await self._run(progress, may_wait=False)
        else:
            self._runner.start(self._run_alone, progress)
        return progress.result()

    async def list_moves(self, vhost: str = "") -> Rows:
        """List the moves that are under way, and those that ended last."""
        found = [each for each in self._moves.values() if vhost in ("", each.vhost)]
        return Rows(list(COLUMNS), iter([each.row() for each in found]))

    async def cancel_move(self, vhost: str, name: str) -> Result:
        """End a move. Messages that are under way still arrive."""
        progress = self._moves.get((vhost, name))
        if progress is None or progress.has_ended.is_set():
            what = f"no messages are being moved out of queue '{name}'"
            raise ManagementError(NOT_FOUND, what)
        progress.must_end.set()
        await progress.has_ended.wait()
        return progress.result()

    # One move.

    def _begin(self, broker: Broker, request: MoveRequest) -> Progress:
        """Check and begin a move. Raises ManagementError."""
        vhost = find_vhost(broker, request.vhost)
        name, destination = request.name, request.destination
        queue = find_queue(broker, vhost.name, name)
        target = find_queue(broker, vhost.name, destination) if destination else None
        if name == destination:
            raise ManagementError(BAD_ARGUMENT, "the messages are in this queue already")
        for option, number in (("rate", request.rate), ("count", request.limit)):
            if number < 0:
                what = f"{option} is a number from 0 on, not {number}"
                raise ManagementError(BAD_ARGUMENT, what)
        before = self._moves.get((vhost.name, name))
        if before is not None and not before.has_ended.is_set():
            what = (
                f"messages are being moved out of queue '{name}' already: wait, or use cancel_move"
            )
            raise ManagementError(REFUSED, what)
        user = find_user(broker, request.user) if request.user else None
        selection = _selection(dict(request.where))
        if queue.owner != 0:
            raise refusal(locked(name, vhost.name))
        if queue.role == ELSEWHERE:
            raise ManagementError(REFUSED, led_elsewhere(name))
        queue.catch_up()
        move = Move(broker, vhost, queue, target, selection, user)
        progress = Progress(request, move)
        self._moves.pop(progress.key(), None)
        self._moves[progress.key()] = progress
        return progress

    async def _run_alone(self, progress: Progress) -> None:
        """Carry out a move that nobody waits for."""
        try:
            await self._run(progress, may_wait=True)
        except (ManagementError, DiskError):
            pass
        except Exception:  # a bug in one move must not end the broker
            logger.exception("a bug in the broker ended a move: please report this line")
        if progress.state == FAILED:
            logger.warning(
                "moving messages out of queue '%s' in vhost '%s' ended after %d: %s",
                *(progress.name, progress.vhost, progress.move.moved, progress.reason),
            )

    async def _run(self, progress: Progress, *, may_wait: bool) -> None:
        """Carry out a move. If it `may_wait`, it does so while a queue refuses its messages. Raises
        ManagementError or DiskError."""
        state = CANCELLED
        try:
            await self._go(progress, may_wait=may_wait)
            if not progress.must_end.is_set():
                state = DONE
        except (ManagementError, DiskError) as error:
            state, progress.reason = FAILED, str(error.args[-1])
            raise
        finally:
            self._runner.administer(lambda _: progress.move.end())
            progress.state = state
            progress.has_ended.set()
            ended = [key for key, each in self._moves.items() if each.has_ended.is_set()]
            for key in ended[:-ENDED_MAX]:
                del self._moves[key]

    async def _go(self, progress: Progress, *, may_wait: bool) -> None:
        move, runner = progress.move, self._runner
        while not progress.must_end.is_set() and not runner.is_stopping:
            if runner.node.broker.alarm:
                why = f"publishers are blocked: the broker is {runner.node.broker.alarm}"
                await self._wait(progress, why, may_wait=may_wait)
                continue
            count = min(AT_ONCE, progress.count - move.moved)
            if progress.rate:
                count = min(count, max(1, progress.rate // BATCHES_A_SECOND))
                await anyio.sleep(max(0.0, progress.next_at - runner.now))
            moved = move.moved
            runner.administer(partial(_take, move, count))
            await self._wait_answered(move)
            refused = runner.administer(lambda _: move.settle())
            if progress.rate:
                begin = max(progress.next_at, runner.now - 1 / BATCHES_A_SECOND)
                progress.next_at = begin + (move.moved - moved) / progress.rate
            if move.is_over():
                raise ManagementError(REFUSED, _why_over(move))
            if refused:
                why = _why_refused(runner.node.broker, move, refused[0])
                is_gone = move.target is not None and move.target.deleted
                await self._wait(progress, why, may_wait=may_wait and not is_gone)
            if move.is_done or move.moved >= progress.count:
                return

    async def _wait_answered(self, move: Move) -> None:
        """Return when it is known of all messages under way where they are. Raises DiskError."""
        await self._runner.wait_turn()
        while move.is_waiting or not move.is_answered():
            failure = self._runner.node.journal_failure()
            if failure:
                raise DiskError(failure)
            await self._runner.wait_turn()

    async def _wait(self, progress: Progress, why: str, *, may_wait: bool) -> None:
        """Wait a while before the next attempt. Raises ManagementError for who must not."""
        if not may_wait:
            moved = progress.move.moved
            raise ManagementError(REFUSED, f"{why} (moved until then: {moved})" if moved else why)
        progress.state, progress.reason = WAITING, why
        with anyio.move_on_after(RETRY_S):
            await progress.must_end.wait()
        progress.state, progress.reason = RUNNING, ""


def _take(move: Move, count: int, _broker: Broker) -> int:
    return move.take(count, LOOKS_A_TURN)


def _selection(where: dict[str, object]) -> Selection:
    """Raises ManagementError."""
    problem = problem_of(where, "where")
    if problem is not None:
        raise ManagementError(BAD_ARGUMENT, f"{problem[0]}: {problem[1]}")
    try:
        return Selection(where)
    except AmqpError as error:
        raise ManagementError(BAD_ARGUMENT, error.explanation) from None


def _why_over(move: Move) -> str:
    """Why a move ended before its time."""
    if move.has_left:
        return led_elsewhere(move.queue.name)
    if move.queue.deleted:
        return f"queue '{move.queue.name}' is deleted"
    return f"{HELD_MAX:,} messages were skipped, which are not to move: move or consume some first"


def _why_refused(broker: Broker, move: Move, sent: Sent) -> str:
    """Why a queue did not take a message."""
    target = sent.target
    if target.deleted:
        return f"queue '{target.name}' is deleted"
    why = TURNED_DOWN if sent.position != NOT_TAKEN else full_queue(broker)
    return why_down(broker, target, move.vhost) or why
