"""Basic commands of the control socket: `ping`, `status`, `environment`, `shutdown`, `backup`,
`cancel-backup`.

Commands look at the node, which lives on the same thread, and at the data folder. They hold no rule
of the broker.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import final

import anyio
import anyio.lowlevel

from amqbroker import __version__
from amqbroker.admin.address import CONTROL_VERSION
from amqbroker.admin.registry import (
    BAD_ARGUMENT,
    CANCELLED,
    FAILED,
    REFUSED,
    CommandError,
    Commands,
    On,
    Result,
)
from amqbroker.config.display import shown
from amqbroker.errors import DiskError
from amqbroker.management.statistics import totals_of
from amqbroker.node import Node
from amqbroker.server.monitor import resident_bytes
from amqbroker.store.backup import GrowingFiles
from amqbroker.store.files import DataFolder

logger = logging.getLogger("amqbroker")


def greeting(commands: Commands) -> Result:
    """The names of the commands that a client of the control socket may use, and the broker's
    version."""
    return {
        "product": "amqbroker",
        "version": __version__,
        "protocol": CONTROL_VERSION,
        "commands": commands.names(),
    }


@final
class NodeCommands:
    """The commands of one broker."""

    def __init__(
        self,
        node: Node,
        folder: DataFolder,
        data_dir: Path,
        listening: Callable[[], list[Result]],
        stop: Callable[[], None],
    ) -> None:
        """`listening` says where clients can connect, `stop` begins the broker's end."""
        self._node = node
        self._listening = listening
        # Whether clients are kept out: maintenance.py says so.
        self.under_maintenance = False
        self._stop = stop
        self._folder = folder
        self._data_dir = data_dir.absolute()
        self._started_at = time.monotonic()
        self._backup: anyio.CancelScope | None = None
        self.commands = Commands()
        self.commands.add(On.NAMED_NODE, self.ping)
        self.commands.add(On.NAMED_NODE, self.status)
        self.commands.add(On.NAMED_NODE, self.environment)
        self.commands.add(On.LOCAL_NODE, self.shutdown)
        self.commands.add(On.NAMED_NODE, self.backup)
        self.commands.add(On.NAMED_NODE, self.cancel_backup, name="cancel-backup")

    async def ping(self) -> Result:
        """Answer with the broker's version and its commands."""
        return {**greeting(self.commands), "running": self._node.serves, "fault": self.failure()}

    def failure(self) -> str:
        """Why the node needs a restart; empty if it does not. All health checks fail with this."""
        failure = self._node.journal_failure()
        return failure and f"the journal has failed ({failure}): fix the cause and restart the node"

    async def status(self) -> Result:
        """How the broker is, in a few figures."""
        counts = self._node.counts()
        # Each takes a millisecond or two with ten thousand queues.
        await anyio.lowlevel.checkpoint()
        vhosts = self._node.broker.vhosts.values()
        totals = totals_of(queue for vhost in vhosts for queue in vhost.queues.values())
        await anyio.lowlevel.checkpoint()
        account = self._node.memory_account()
        alarms, claimed = self._node.broker.alarms, self._node.broker.config.server_properties
        return {
            "version": __version__,
            "rabbitmq_version": claimed.version,
            "cluster_name": claimed.cluster_name,
            "pid": os.getpid(),
            "uptime_s": round(time.monotonic() - self._started_at, 3),
            "data_dir": str(self._data_dir),
            "listeners": self._listening(),
            "connections": counts.connections,
            "vhosts": counts.vhosts,
            "queues": counts.queues,
            "messages_ready": counts.ready,
            "messages_unacked": counts.unacked,
            **totals,
            "memory_accounted_bytes": account.total(),
            "memory_resident_bytes": resident_bytes(),
            "memory": account.parts(),
            "memory_limit_bytes": alarms.memory_watermark,
            "disk_free_bytes": alarms.disk_free_bytes,
            "disk_free_limit_bytes": alarms.disk_free_limit,
            "alarm": counts.alarm,
            "alarm_advice": alarms.advice().removeprefix(". "),
            "fault": self.failure(),
            "under_maintenance": self.under_maintenance,
            "backup_running": self._backup is not None,
        }

    async def environment(self) -> Result:
        """The configuration in effect, without passwords."""
        return shown(self._node.broker.config)

    async def shutdown(self) -> Result:
        """Stop the broker as SIGTERM does. The answer is on its way before that begins."""
        logger.info("the broker stops by the command shutdown")
        self._stop()
        return {}

    async def backup(self, destination: str) -> Result:
        """A consistent copy of the data folder in a new one."""
        failure = self._node.journal_failure()
        if failure:
            raise CommandError(
                REFUSED, f"the journal is broken, so there is no whole copy: {failure}"
            )
        if self._backup is not None:
            raise CommandError(REFUSED, "another backup is under way")
        started_at = time.monotonic()
        path = Path(destination)
        if not path.name or "\0" in str(path):
            raise CommandError(BAD_ARGUMENT, f"'{path}' is no name of a new folder")
        with anyio.CancelScope() as scope:
            self._backup = scope
            try:
                backup = await self._folder.backup(path, self._growing)
            except DiskError as error:
                raise CommandError(FAILED, str(error)) from error
            finally:
                self._backup = None
            return {
                "destination": str(backup.destination),
                "files": backup.files,
                "linked": backup.linked,
                "bytes": backup.bytes,
                "seconds": round(time.monotonic() - started_at, 3),
            }
        raise CommandError(CANCELLED, "the backup was cancelled, and nothing is left of it")

    async def cancel_backup(self) -> Result:
        """End a backup that is under way."""
        if self._backup is not None:
            self._backup.cancel()
        return {"cancelled": self._backup is not None}

    def _growing(self) -> GrowingFiles:
        return GrowingFiles(set(self._node.growing_segments()), set(self._node.transient_queues()))
