"""Runs a search (management/search/walk.py) on the event loop, for the commands that need one."""

from collections.abc import Mapping
from functools import partial
from typing import Final

from amqbroker.commands.registry import FAILED
from amqbroker.core.broker import Broker
from amqbroker.errors import AmqpError, DiskError
from amqbroker.management.actions import check_is_leader
from amqbroker.management.errors import BAD_ARGUMENT, NOT_FOUND, ManagementError
from amqbroker.management.lookup import find_vhost
from amqbroker.management.search.walk import AWAIT_WRITE, Request, Search
from amqbroker.management.values import field_value_error
from amqbroker.queues.queue import Queue
from amqbroker.server.loop.runner import Runner
from amqbroker.store.segments.backlog import SegmentSlice
from amqbroker.transfer.selection import Selection

# The longest wait for a segment to be written.
WRITE_TIMEOUT_S: Final = 20.0


def parse_selection(where: Mapping[str, object]) -> Selection:
    """Parse a `where` filter. Raises ManagementError."""
    try:
        problem = field_value_error(dict(where), "where")
        if problem is not None:
            raise ManagementError(BAD_ARGUMENT, f"{problem[0]}: {problem[1]}")
        return Selection(dict(where))
    except AmqpError as error:
        raise ManagementError(BAD_ARGUMENT, error.explanation) from None
    except UnicodeEncodeError:
        raise ManagementError(BAD_ARGUMENT, "the filter is not valid Unicode") from None


def find_delay_queue(broker: Broker, vhost: str, name: str) -> Queue:
    """Return the named delay queue, or raise `ManagementError`."""
    queue = find_vhost(broker, vhost).find_delay_queue(name)
    if queue is None:
        raise ManagementError(NOT_FOUND, f"there is no delay queue '{name}' in vhost '{vhost}'")
    return queue


async def run_search(runner: Runner, search: Search) -> None:
    """Run a search to its end. Raises ManagementError if the queue is deleted or changes leader."""
    data: bytes | None = None
    waiting_since: float | None = None
    while (request := runner.administer(partial(_resume, search, data))) is not None:
        data = None
        if request != AWAIT_WRITE:
            waiting_since = None
        elif waiting_since is None:
            waiting_since = runner.node.broker.now
        elif runner.node.broker.now > waiting_since + WRITE_TIMEOUT_S:
            raise ManagementError(FAILED, "timed out waiting for the disk")
        if isinstance(request, SegmentSlice):
            data = await _read(runner, request)
        elif request == AWAIT_WRITE:
            await _wait_for_write(runner)
        else:
            await runner.wait_turn()


def _resume(search: Search, data: bytes | None, _broker: Broker) -> Request | None:
    if search.queue.deleted:
        raise ManagementError(NOT_FOUND, f"queue '{search.queue.name}' was deleted")
    check_is_leader(search.queue)
    return search.resume(data)


async def _read(runner: Runner, piece: SegmentSlice) -> bytes | None:
    try:
        return await runner.reads.read_at(piece.name, piece.offset, piece.length)
    except DiskError:
        return None


async def _wait_for_write(runner: Runner) -> None:
    """Wait for the turn that the search has scheduled, and for one that something else causes."""
    position = runner.node.broker.journal.synced_position
    await runner.wait_turn()
    journal = runner.node.broker.journal
    if journal.synced_position == position and not journal.is_idle():
        await runner.wait_turn()


async def pause(runner: Runner) -> None:
    """Let other clients run for a turn."""
    runner.administer(lambda _: None)
    await runner.wait_turn()
