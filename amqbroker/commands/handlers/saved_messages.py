"""The commands behind `ctl export_messages` and `ctl import_messages`.

Each starts with a command that checks the request and is the event. The messages then travel in
batches, packed (transfer/packed_messages.py) and in base64.
"""

import asyncio
from base64 import b64decode, b64encode
from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Final, final
from weakref import WeakSet

from amqbroker.commands.registry import Commands, On, Result, Rows
from amqbroker.commands.searching import parse_selection, run_search
from amqbroker.core.broker import Broker
from amqbroker.management.actions import check_is_leader, find_queue
from amqbroker.management.errors import BAD_ARGUMENT, NOT_FOUND, REFUSED, ManagementError
from amqbroker.management.search import export
from amqbroker.management.search.collectors import END
from amqbroker.management.search.walk import Search
from amqbroker.queues.queue import Queue
from amqbroker.server.loop.runner import Runner, check_journal
from amqbroker.transfer.imports import Import, Parts, alarm_error
from amqbroker.transfer.moves import drops_on_arrival

# The number of steps after which a batch ends, even if a filter has selected nothing.
STEPS_PER_BATCH: Final = 400
# How long a batch waits for its predecessor, which a failed request may have left unread.
EXPORT_WAIT_S: Final = 10.0
# A batch that is too large for one request arrives in parts, of which a node keeps few, briefly.
UPLOADS_MAX: Final = 4
UPLOAD_TIMEOUT_S: Final = 30.0
# No turn may follow when the backlog of a disk or a peer has shrunk.
BACKPRESSURE_POLL_S: Final = 0.005


@final
class SavedMessageCommands:
    """The commands that export and import messages."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self._uploads: dict[str, tuple[Parts, asyncio.TimerHandle]] = {}
        self._export_lock = asyncio.Lock()
        self._exporting: WeakSet[export.ExportBatch] = WeakSet()
        commands.add(On.LEADER, self.export_messages)
        commands.add(On.LEADER, self.export_batch)
        commands.add(On.LEADER, self.import_messages)
        commands.add(On.LEADER, self.import_batch)

    def _find_queue(self, vhost: str, name: str) -> Queue:
        queue = find_queue(self._runner.node.broker, vhost, name)
        check_is_leader(queue)
        return queue

    async def export_messages(
        self, vhost: str, name: str, where: Mapping[str, object] = {}
    ) -> Result:
        """Return the number of a queue's messages, and the cursor of the first batch."""
        parse_selection(where)
        queue = self._find_queue(vhost, name)
        return {"total": export.message_count(queue), "cursor": export.first_cursor(queue)}

    async def export_batch(
        self, vhost: str, name: str, cursor: str, where: Mapping[str, object] = {}
    ) -> Rows:
        """Return a document with the messages at a cursor, and the next cursor or ""."""
        queue_id, (first, *rest) = export.parse_cursor(cursor)
        queue, batch = self._find_queue(vhost, name), export.ExportBatch(first)
        if queue.id != queue_id:
            raise ManagementError(NOT_FOUND, f"queue '{name}' was deleted and declared again")
        broker, start = self._runner.node.broker, (first.line, first.start, first.serial)
        deliveries = queue.traffic.delivered + queue.traffic.gets
        search = Search(broker, queue, parse_selection(where), batch, start, STEPS_PER_BATCH)
        async with self._export_lock:
            await self._await_previous_export()
            await run_search(self._runner, search)
            self._exporting = WeakSet([batch])
        if (end := batch.end_at(search.end)) != END:
            rest.insert(0, first._replace(start=end[1], serial=end[2]))
        has_delivered = deliveries != queue.traffic.delivered + queue.traffic.gets
        fields = {
            "count": batch.count(),
            "examined": search.examined_count,
            "problems": search.problems,
            "has_delivered": has_delivered and queue.stream is None,
            "cursor": export.encode_cursor(queue, rest),
            "messages": [],
        }
        pieces: Iterator[list[object]] = (
            ["messages", b64encode(piece).decode()] for piece in batch.pieces()
        )
        return Rows(["section", "item"], chain([["", fields]], pieces))

    async def _await_previous_export(self) -> None:
        """Wait until the last batch has left memory, because two large bodies may not fit."""
        for _ in range(int(EXPORT_WAIT_S / BACKPRESSURE_POLL_S)):
            if not any(each.count() for each in self._exporting):
                return
            await asyncio.sleep(BACKPRESSURE_POLL_S)

    async def import_messages(self, vhost: str, name: str) -> Result:
        """Check that messages can be imported into a queue, and return their size limit."""
        self._find_destination(vhost, name)
        return {"body_bytes_max": self._body_bytes_max()}

    def _body_bytes_max(self) -> int:
        node = self._runner.node
        return min(
            node.broker.config.limits.message_size_bytes_max, node.large_bodies.capacity_bytes
        )

    def _find_destination(self, vhost: str, name: str) -> Queue:
        queue = self._find_queue(vhost, name)
        if drops_on_arrival(queue):
            text = f"queue '{name}' has a time to live of 0, and would drop the messages"
            raise ManagementError(REFUSED, text)
        return queue

    async def import_batch(
        self,
        vhost: str,
        name: str,
        packed: str,
        upload: str = "",
        part: int = 0,
        more: bool = False,
    ) -> Result:
        """Publish packed messages up to the first that is refused, and wait for their confirms.

        With `more`, only keep them as the next `part` of the batch that is named `upload`.
        """
        runner = self._runner
        parts, timer = self._uploads.pop(upload, (Parts(self._body_bytes_max()), None))
        if timer is not None:
            timer.cancel()
        try:
            queue = self._find_destination(vhost, name)
            await self._add_part(parts, part, packed, more=more)
            if more:
                self._keep(upload, parts)
                return {}
            batch = runner.administer(lambda broker: Import(broker, queue, parts))
            while not batch.is_published():
                count = batch.count
                runner.administer(lambda _: batch.step())
                await (
                    runner.wait_turn()
                    if batch.count > count
                    else asyncio.sleep(BACKPRESSURE_POLL_S)
                )
                check_journal(runner.node)
        except BaseException:
            self._release(parts)
            raise
        self._release(parts)
        while not batch.is_confirmed():
            await runner.wait_turn()
            check_journal(runner.node)
        confirmed = batch.count if batch.first_unconfirmed < 0 else batch.first_unconfirmed
        return {
            "confirmed": confirmed,
            "unconfirmed": batch.count - confirmed,
            "duplicates": [each for each in batch.duplicates if each < confirmed],
            "error": batch.error,
            "is_invalid": batch.is_invalid,
        }

    async def _add_part(self, parts: Parts, number: int, packed: str, *, more: bool) -> None:
        """Add a part to a batch, and wait until the next one has room. Raises ManagementError."""
        if number != parts.count:
            raise ManagementError(REFUSED, "the first parts of a large message are missing")
        try:
            parts.add(b64decode(packed, validate=True), more=more)
        except ValueError as error:
            raise ManagementError(BAD_ARGUMENT, f"'packed' is invalid: {error}") from None
        runner, upload = self._runner, parts.upload
        began_at = runner.administer(lambda broker: broker.now)

        def has_room(broker: Broker) -> bool:
            assert upload is not None
            if upload.reserved > 0:
                return broker.memory.huge_read_count == 0
            if error := alarm_error(broker, began_at):
                raise ManagementError(REFUSED, error)
            is_held_back = broker.alarm_reason or broker.is_disk_behind()
            return not is_held_back and runner.node.large_bodies.reserve_for_import(broker, upload)

        while more and upload is not None:
            if runner.administer(has_room):
                return
            await asyncio.sleep(BACKPRESSURE_POLL_S)

    def _keep(self, upload: str, parts: Parts) -> None:
        if len(self._uploads) >= UPLOADS_MAX or upload in self._uploads:
            raise ManagementError(REFUSED, "too many large messages are being imported")
        timer = self._runner.loop.call_later(
            UPLOAD_TIMEOUT_S, lambda: self._release(self._uploads.pop(upload)[0])
        )
        self._uploads[upload] = parts, timer

    def _release(self, parts: Parts) -> None:
        if (upload := parts.upload) is not None:
            self._runner.administer(lambda _: self._runner.node.large_bodies.end_import(upload))
