"""Reads and writes the history's logs without blocking the event loop.

Only system calls run on a worker thread. Blocks are encoded and decoded on the event loop in short
slices, because a thread would hold the GIL for longer. No method raises OSError.
"""

import logging
from collections.abc import AsyncGenerator, Callable
from functools import partial
from pathlib import Path
from typing import Final, final

import anyio
from anyio import to_thread

from amqbroker.core.broker import Broker
from amqbroker.history import files
from amqbroker.history.blocks import Block, encode_block, key_id_of
from amqbroker.history.files import HistoryFile, Limits, LogWriter
from amqbroker.server.loop.time_slices import collect
from amqbroker.store.encryption.keyring import FileCipher, Keyring, file_cipher
from amqbroker.store.io.open_file import creation_failure

# The node's totals, the rows of queues and virtual hosts, important events and routine events.
TOTALS: Final = "totals"
QUEUES: Final = "queues"
EVENTS: Final = "events"
ROUTINE: Final = "routine"
LOGS: Final = (TOTALS, QUEUES, EVENTS, ROUTINE)
# The totals get an eighth of the charts' budget.
TOTALS_DIVISOR: Final = 8
DAY_S: Final = 86_400
# The difference between the clocks of two nodes that a query allows for.
CLOCK_SKEW_S: Final = 3600


logger = logging.getLogger("amqbroker")


@final
class HistoryStore:
    """The logs of one node."""

    def __init__(self, broker: Broker, data_dir: Path) -> None:
        self._broker = broker
        self._data_dir = data_dir
        self._writers = {log: LogWriter(data_dir, log) for log in LOGS}
        self._write_lock = anyio.Lock()
        # History must not occupy the threads that read messages.
        self._threads = anyio.CapacityLimiter(2)
        self._keyring = self._copy_keyring()
        # The keys, the settings and the period for which `maintain` has last succeeded.
        self._maintained_for: object = None
        self._is_failing = False

    def now_s(self) -> int:
        """Return the node's wall-clock time in seconds."""
        return int(self._broker.wall_ms()) // 1000

    def limits(self, log: str) -> Limits:
        """Return a log's share of the configured budget."""
        config = self._broker.config.history
        if log in (EVENTS, ROUTINE):
            return Limits(config.event_bytes_max // 2, config.event_days * DAY_S)
        totals = config.chart_bytes_max // TOTALS_DIVISOR
        share = totals if log == TOTALS else config.chart_bytes_max - totals
        return Limits(share, config.chart_days * DAY_S)

    def cipher(self, log: str) -> FileCipher | None:
        return file_cipher(self._keyring, log)

    async def append(self, log: str, blocks: list[Block]) -> int:
        """Write blocks, and return their size on disk, or 0 if they were not written."""
        if not self.limits(log).bytes_max or self._broker.alarms.disk_full:
            return 0
        async with self._write_lock:
            cipher, key_id = self.cipher(log), files.first_key_id(self._keyring)
            encoded = await collect(encode_block(block, cipher) for block in blocks)
            append = self._writers[log].append
            try:
                await self._call(partial(append, encoded, key_id, self.limits(log), self.now_s()))
            except OSError as error:
                self._report(error)
                return 0
        if self._is_failing:
            self._is_failing = False
            logger.info("charts and events are saved again")
        return sum(map(len, encoded))

    async def read(
        self, log: str, since_s: int, *, is_newest_first: bool = False
    ) -> AsyncGenerator[bytes]:
        """Yield the contents of each readable file that may have blocks from `since_s` on."""
        found = await self._call(partial(files.list_files, self._data_dir))
        for file in reversed(found) if is_newest_first else found:
            is_recent = file.created_s + files.FILE_SPAN_S + CLOCK_SKEW_S >= since_s
            if file.log == log and is_recent and files.is_readable(file, self._keyring):
                try:
                    data = await self._call(file.path.read_bytes)
                except OSError:
                    continue
                yield data

    async def maintain(self) -> None:
        """Apply changed keys and limits to the files, and delete the expired ones."""
        keyring = self._copy_keyring()
        key_ids = keyring and keyring.key_ids
        state = (key_ids, self._broker.config.history, self.now_s() // files.FILE_SPAN_S)
        if state == self._maintained_for:
            return
        async with self._write_lock:
            self._keyring = keyring
            try:
                for log, writer in self._writers.items():
                    await self._call(partial(writer.trim, self.limits(log), self.now_s()))
                for file in await self._call(partial(files.list_files, self._data_dir)):
                    await self._move_to_first_key(file)
            except OSError as error:
                self._report(error)
            else:
                self._maintained_for = state

    async def _move_to_first_key(self, file: HistoryFile) -> None:
        """Encrypt a file again if it has an old key, so that history never delays a retirement."""
        keyring = self._keyring
        if keyring is None or file.key_id == files.first_key_id(keyring):
            return
        if file.key_id == "":
            logger.warning("deleting %s, which is not encrypted", file.path)
            await self._call(file.path.unlink)
        elif files.is_readable(file, keyring):
            await self._call(partial(files.check_free_space, self._data_dir, file.size))
            data = await self._call(file.path.read_bytes)
            if key_id_of(data) == file.key_id:
                chunks = await collect(files.converted_chunks(file, data, keyring, keyring))
                await self._call(partial(files.replace_file, file.path, chunks))

    def _copy_keyring(self) -> Keyring | None:
        """Return the node's keys in a keyring that a reload does not change during a write."""
        keyring = self._broker.journal.format.keyring
        return None if keyring is None else keyring.copy()

    async def _call[T](self, function: Callable[[], T]) -> T:
        return await to_thread.run_sync(function, limiter=self._threads)

    def _report(self, error: OSError) -> None:
        if not self._is_failing:
            self._is_failing = True
            place = error.filename or self._data_dir
            reason = creation_failure(error, self._data_dir) if error.filename else error.strerror
            logger.warning("charts and events are not saved: %s: %s", place, reason)
