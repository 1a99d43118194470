"""Refuses a `get`, `peek` or lease whose response would exceed the memory of the machine, or
has a body whose conversion would pause the node.

The check precedes the request, because even a requeue changes a message. A request that is not
evidently small therefore reads its messages twice.
"""

import json
import sys
from collections.abc import Callable
from typing import Final, final, override
from weakref import WeakSet

import anyio.to_thread

from amqbroker.commands.searching import run_search
from amqbroker.core.resources.alarms import format_megabytes
from amqbroker.management.errors import REFUSED, ManagementError
from amqbroker.management.search.collectors import FirstMatches, Match, Position
from amqbroker.management.search.walk import Search
from amqbroker.message import RELEASED_MESSAGE, Message
from amqbroker.queues.queue import Queue
from amqbroker.server.loop.runner import Runner
from amqbroker.server.resources.monitor import find_malloc_trim, resident_bytes
from amqbroker.transfer.selection import Selection

# JSON takes six bytes for a control character.
EXPANSION_MAX: Final = 6
# Smaller requests are not measured. The output budget bounds their sum (body_output.py).
UNMEASURED_BYTES_MAX: Final = 2 * 1024 * 1024
# A message has this many more copies while it is converted.
WORKING_COPIES: Final = 2
# This fraction of the free memory is left for other work, and for the allocator's overhead.
MARGIN_DIVISOR: Final = 8
# A body is converted to JSON in one turn. This is also RabbitMQ 4's default limit for a message.
SHOWN_BODY_BYTES_MAX: Final = 16 * 1024 * 1024
# In place of the size of a row whose body exceeds that.
TOO_LARGE: Final = -1


@final
class Claim:
    """The memory that a request is about to take. It counts while this object exists."""

    def __init__(self, size: int) -> None:
        self.size = size


@final
class _Sizes(FirstMatches):
    """Keeps the sizes of the first matches instead of their messages."""

    def __init__(self, count: int, size_of: Callable[[Message], int]) -> None:
        super().__init__(count)
        self._size_of = size_of
        self.by_position: dict[Position, int] = {}

    @override
    def add(self, match: Match) -> None:
        self.by_position[match.position] = self._size_of(match.message)
        super().add(match._replace(message=RELEASED_MESSAGE, entry=None))


def too_large_error(queue_name: str) -> ManagementError:
    return ManagementError(
        REFUSED,
        f"a message of queue '{queue_name}' has more than {SHOWN_BODY_BYTES_MAX} bytes, which is "
        "too much for a response. Nothing was removed: truncate the bodies, or use "
        "`amqbroker ctl export_messages` or an AMQP client",
    )


def row_bytes(row: list[object]) -> int:
    """Return the memory that a message's row takes, as an object or as JSON."""
    return max(len(json.dumps(row)), sys.getsizeof(row[-1]))


@final
class BodyMemory:
    """The claims of one node's requests."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._claims: WeakSet[Claim] = WeakSet()

    async def claim(
        self,
        queue: Queue,
        selection: Selection,
        count: int,
        body_bytes_max: int,
        size_of: Callable[[Message], int],
    ) -> Claim:
        """Claim the memory for the first `count` selected messages, or raise ManagementError.

        `body_bytes_max` is an upper bound for the total size of their bodies. `size_of` may return
        TOO_LARGE.
        """
        if body_bytes_max <= UNMEASURED_BYTES_MAX or body_bytes_max <= self.unmeasured_bytes():
            return Claim(0)
        first = _Sizes(count, size_of)
        await run_search(self._runner, Search(self._runner.node.broker, queue, selection, first))
        return await self.claim_sizes(
            queue, [first.by_position[each.position] for each in first.matches]
        )

    async def claim_sizes(self, queue: Queue, sizes: list[int]) -> Claim:
        """Claim the memory for rows of these sizes, or raise ManagementError."""
        if TOO_LARGE in sizes:
            raise too_large_error(queue.name)
        if _count_within(sizes, self._free_bytes()) < len(sizes) and (trim := find_malloc_trim()):
            await anyio.to_thread.run_sync(trim, 0)
        free = self._free_bytes()
        if _count_within(sizes, free) < len(sizes):
            # The advice must still hold after a small change of the free memory.
            fitting = _count_within(sizes, free - free // MARGIN_DIVISOR)
            advice = f"ask for a count of at most {fitting}" if fitting else "use an AMQP client"
            raise ManagementError(
                REFUSED,
                f"{len(sizes)} messages of queue '{queue.name}' take "
                f"{format_megabytes(sum(sizes))} in a response, which is too much for the node's "
                f"{format_megabytes(free)} of free memory. Nothing was removed: {advice}",
            )
        claim = Claim(sum(sizes))
        self._claims.add(claim)
        return claim

    def unmeasured_bytes(self) -> int:
        """Return the total size of messages that fits, whatever they contain."""
        expansion = (1 + WORKING_COPIES) * EXPANSION_MAX
        fitting = self._free_bytes() // MARGIN_DIVISOR // expansion
        return max(UNMEASURED_BYTES_MAX, min(fitting, SHOWN_BODY_BYTES_MAX))

    def _free_bytes(self) -> int:
        used = (resident_bytes() or 0) + sum(each.size for each in self._claims)
        return max(self._runner.node.broker.alarms.memory_total_bytes - used, 0)


def _count_within(sizes: list[int], free_bytes: int) -> int:
    total = largest = 0
    for count, size in enumerate(sizes):
        total, largest = total + size, max(largest, size)
        if total + WORKING_COPIES * largest > free_bytes - free_bytes // MARGIN_DIVISOR:
            return count
    return len(sizes)
