"""Copies the data directory before a node discards confirmed data that its cluster lacks.

The copy is a backup in a subdirectory of the data directory, where files can be hard-linked. An
operator starts a single broker on it to retrieve the messages, and then deletes it.
"""

import logging
import shutil
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, final

import anyio
from anyio import to_thread

from amqbroker.core.events.audit import node_event
from amqbroker.errors import DiskError
from amqbroker.server.loop.runner import Runner
from amqbroker.store.directory import SET_ASIDE_PREFIX
from amqbroker.store.io.backup import PARTIAL_SUFFIX, Backup, GrowingFiles
from amqbroker.store.io.files import DataDirectory

POLL_S: Final = 0.1
# The interval at which the node notices that an operator has deleted a copy.
LIST_INTERVAL_S: Final = 5.0
RETRY_MIN_S: Final = 1.0
RETRY_MAX_S: Final = 60.0

logger = logging.getLogger("amqbroker.cluster")


@final
class SetAside:
    """Makes a copy whenever the node asks for one, and keeps the list of copies up to date."""

    def __init__(self, runner: Runner, directory: DataDirectory, data_dir: Path) -> None:
        self._runner = runner
        self._directory = directory
        self._data_dir = data_dir.absolute()
        self._damage = runner.node.broker.context.damage

    async def run(self) -> None:
        """Serve requests until cancelled."""
        await to_thread.run_sync(self._remove_partial_copies)
        list_at = 0.0
        while True:
            if self._damage.set_aside_reason:
                await self._copy_until_it_succeeds()
                list_at = 0.0
            if anyio.current_time() >= list_at:
                self._damage.set_aside_paths = await to_thread.run_sync(self._list_copies)
                list_at = anyio.current_time() + LIST_INTERVAL_S
            await anyio.sleep(POLL_S)

    async def _copy_until_it_succeeds(self) -> None:
        reason, delay_s = self._damage.set_aside_reason, RETRY_MIN_S
        while True:
            path = self._data_dir / time.strftime(
                f"{SET_ASIDE_PREFIX}%Y%m%dT%H%M%SZ", time.gmtime()
            )
            try:
                await self._directory.copy(
                    Backup(self._data_dir, path, reason), self._growing_files
                )
                break
            except DiskError as error:
                logger.error(
                    "%s. This node cannot continue until it has set its data aside, which failed: "
                    "%s. It tries again in %g s",
                    reason,
                    error,
                    delay_s,
                )
            await anyio.sleep(delay_s)
            delay_s = min(2 * delay_s, RETRY_MAX_S)
        logger.error(
            "%s. This node has set its data aside in %s, and now adopts the cluster's data. To "
            "retrieve messages or definitions, start a single broker on that directory (see "
            "RECOVERY.md). Then delete the directory",
            reason,
            path,
        )
        self._runner.node.broker.events.record(node_event("data_set_aside", {"text": reason}))
        self._damage.set_aside_reason = ""
        self._runner.end_turn()

    def _growing_files(self) -> GrowingFiles:
        node = self._runner.node
        return GrowingFiles(set(node.growing_segments()), set(node.transient_line_ids()))

    def _find(self, pattern: str) -> list[Path]:
        with suppress(OSError):
            return sorted(self._data_dir.glob(pattern))
        return []

    def _list_copies(self) -> list[str]:
        paths = self._find(f"{SET_ASIDE_PREFIX}*")
        return [str(path) for path in paths if path.suffix != PARTIAL_SUFFIX]

    def _remove_partial_copies(self) -> None:
        for path in self._find(f"{SET_ASIDE_PREFIX}*{PARTIAL_SUFFIX}"):
            shutil.rmtree(path, ignore_errors=True)
