"""The handling of disk damage that needs files other than the journal's and the segments."""

import logging
from typing import final

from anyio import to_thread

from amqbroker.errors import DiskError
from amqbroker.queues.paging.damage import report_damaged_file, report_repaired_file
from amqbroker.server.cluster.identity import store_node_id
from amqbroker.server.loop.runner import Runner
from amqbroker.store.directory import ID_FILE_NAME
from amqbroker.store.io.files import DataDirectory

logger = logging.getLogger("amqbroker")


@final
class DamageWatch:
    """Repairs the node id's file, and reports the journal files that were restored."""

    def __init__(self, runner: Runner, directory: DataDirectory) -> None:
        self._context = runner.node.broker.context
        self._directory = directory
        self._id_file_error = ""

    async def poll(self) -> None:
        """Do the pending work. The caller must end the turn afterwards."""
        context = self._context
        while self._directory.restored_names:
            name = self._directory.restored_names.pop(0)
            if name not in context.damage.damaged_journal_files:
                report_damaged_file(context, name, "offset 0: the file was deleted while in use")
                report_repaired_file(context, name)
        if context.damage.is_id_file_damaged:
            await self._repair_id_file()

    async def _repair_id_file(self) -> None:
        damage = self._context.damage
        try:
            await to_thread.run_sync(store_node_id, self._directory.path, damage.node_id)
        except DiskError as error:
            if str(error) != self._id_file_error:
                logger.error("cannot repair %s yet: %s", ID_FILE_NAME, error)
            self._id_file_error = str(error)
        else:
            self._id_file_error = ""
            damage.is_id_file_damaged = False
            report_repaired_file(self._context, ID_FILE_NAME)
