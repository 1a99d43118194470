"""The basic commands: `ping`, `status`, `environment`, `shutdown`, and those for backups.

These commands run on the node's thread and read its state directly, but contain no broker logic.
"""

import logging
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import final

import anyio
import anyio.lowlevel
from anyio import to_thread

from amqbroker import __version__
from amqbroker.commands.address import CONTROL_VERSION
from amqbroker.commands.recount import current_census
from amqbroker.commands.registry import CANCELLED, FAILED, Commands, On, Result
from amqbroker.config.display import redacted_settings
from amqbroker.core.definitions.cluster_name import cluster_name
from amqbroker.errors import DiskError
from amqbroker.history.files import history_bytes_by_key, history_paths
from amqbroker.management.errors import BAD_ARGUMENT, REFUSED, ManagementError
from amqbroker.management.findings.disk_health import DiskHealth
from amqbroker.management.listings.state_columns import TOTALS
from amqbroker.node import Node
from amqbroker.server.encryption.usage import keys_in_memory
from amqbroker.server.resources.monitor import resident_bytes
from amqbroker.server.systemd import hidden_directory
from amqbroker.store.io.backup import FULL_COPY, STEP_BYTES, GrowingFiles
from amqbroker.store.io.files import DataDirectory

logger = logging.getLogger("amqbroker")


def server_info(commands: Commands) -> Result:
    """Return the product name, the versions and the names of the available commands."""
    return {
        "product": "amqbroker",
        "version": __version__,
        "protocol": CONTROL_VERSION,
        "commands": commands.names(),
    }


@final
class NodeCommands:
    """The basic commands, and the registry to which all other commands are added."""

    def __init__(
        self,
        node: Node,
        directory: DataDirectory,
        data_dir: Path,
        listening: Callable[[], list[Result]],
        stop: Callable[[], None],
    ) -> None:
        """`listening` returns the broker's listeners; `stop` initiates shutdown."""
        self._node = node
        self.describe_listeners = listening
        # True between `drain` and `revive` (see maintenance.py).
        self.under_maintenance = False
        self._request_stop = stop
        self._directory = directory
        self._data_dir = data_dir.absolute()
        self._started_at = time.monotonic()
        self._backup_scope: anyio.CancelScope | None = None
        self.commands = Commands()
        self.commands.add(On.NAMED_NODE, self.ping)
        self.commands.add(On.NAMED_NODE, self.status)
        self.commands.add(On.NAMED_NODE, self.environment)
        self.commands.add(On.LOCAL_NODE, self.shutdown)
        self.commands.add(On.NAMED_NODE, self.backup)
        self.commands.add(On.NAMED_NODE, self.backup_progress)
        self.commands.add(On.NAMED_NODE, self.cancel_backup, name="cancel-backup")

    async def ping(self) -> Result:
        """Report the broker's version, its commands and whether it is serving."""
        return {
            **server_info(self.commands),
            "running": self._node.is_serving,
            "fault": self.failure(),
        }

    def failure(self) -> str:
        """Return why the node needs a restart, or "". All health checks fail while it needs one."""
        failure = self._node.journal_failure()
        return failure and f"the journal has failed ({failure}): fix the cause and restart the node"

    async def status(self) -> Result:
        """Report the broker's object counts, resource usage, alarms and encryption keys."""
        return {**await self.usage(), "encryption_keys": await self._encryption_keys()}

    async def _encryption_keys(self) -> list[Result]:
        """Return each configured key's id, the size of its files, and whether it is in use."""
        keyring = self._node.broker.journal.format.keyring
        if keyring is None:
            return []
        has_old_keys = len(keyring.key_ids) > 1
        in_use = keys_in_memory(self._node.broker) if has_old_keys else set(keyring.key_ids)
        try:
            sizes = await self._directory.bytes_by_key(history_bytes_by_key)
        except DiskError as error:
            raise ManagementError(FAILED, str(error)) from error
        return [
            {"id": key, "bytes": sizes.get(key, 0), "in_use": key in in_use or key in sizes}
            for key in keyring.key_ids
        ]

    async def usage(self) -> Result:
        """Return the part of the status that needs no disk access."""
        broker = self._node.broker
        totals = (await current_census(broker)).totals(list(broker.vhosts.values()), None)
        account = self._node.memory_usage()
        alarms, claimed = broker.alarms, broker.config.server_properties
        return {
            "version": __version__,
            "rabbitmq_version": claimed.version,
            "cluster_name": cluster_name(self._node.broker),
            "pid": os.getpid(),
            "uptime_s": round(time.monotonic() - self._started_at, 3),
            "data_dir": str(self._data_dir),
            "listeners": self.describe_listeners(),
            "connections": broker.open_connections,
            "vhosts": len(broker.vhosts),
            "queues": totals["queues"],
            "messages_ready": totals["messages_ready"],
            "messages_unacked": totals["messages_unacknowledged"],
            **{name: totals[name] for name in TOTALS},
            "memory_accounted_bytes": account.total(),
            "memory_resident_bytes": resident_bytes(),
            "memory": account.by_category(),
            "memory_limit_bytes": alarms.memory_watermark,
            "disk_free_bytes": alarms.disk_free_bytes,
            "disk_free_limit_bytes": alarms.disk_free_limit,
            "alarm": broker.alarm_reason,
            "alarm_advice": alarms.advice().removeprefix(". "),
            "fault": self.failure(),
            "disk_health": DiskHealth(self._node.broker).figures(self._node.verifier),
            "under_maintenance": self.under_maintenance,
            "backup_running": self._backup_scope is not None,
        }

    async def environment(self) -> Result:
        """Return the effective configuration, without passwords."""
        return redacted_settings(self._node.broker.config)

    async def shutdown(self) -> Result:
        """Stop the broker as SIGTERM does. The response is sent before shutdown begins."""
        logger.info("shutting down: requested by `ctl shutdown`")
        self._request_stop()
        return {}

    async def backup(self, destination: str) -> Result:
        """Write a consistent copy of the data directory to a new directory."""
        failure = self._node.journal_failure()
        if failure:
            raise ManagementError(
                REFUSED, f"the journal has failed, so a backup would be incomplete: {failure}"
            )
        started_at = time.monotonic()
        path = Path(destination)
        if not path.name or "\0" in str(path):
            raise ManagementError(BAD_ARGUMENT, f"'{path}' is not a valid name for a new directory")
        if hidden := await to_thread.run_sync(hidden_directory, path):
            raise ManagementError(
                REFUSED,
                f"the broker's systemd unit hides the real {hidden} from it (PrivateTmp or "
                "ProtectHome), so the backup would not be there: choose another directory",
            )
        if self._backup_scope is not None:
            raise ManagementError(REFUSED, "another backup is in progress")
        alarms = self._node.broker.alarms
        is_low = alarms.is_disk_low_or_full()
        reserve = alarms.disk_free_bytes // 2 if is_low else alarms.disk_free_limit + STEP_BYTES
        # Damage that is repaired during the backup may already have been copied.
        damage = DiskHealth(self._node.broker).describe_unrepaired()
        with anyio.CancelScope() as scope:
            self._backup_scope = scope
            try:
                history = history_paths(self._directory.path)
                backup = await self._directory.backup(path, self._growing_files, history, reserve)
            except DiskError as error:
                raise ManagementError(FAILED, str(error)) from error
            finally:
                self._backup_scope = None
            damage += DiskHealth(self._node.broker).describe_unrepaired()
            return {
                "destination": str(backup.destination),
                "files": backup.files,
                "linked": backup.linked_files,
                "bytes": backup.bytes,
                "seconds": round(time.monotonic() - started_at, 3),
                "damage": sorted(set(damage)),
                "note": "" if backup.can_link else FULL_COPY,
            }
        raise ManagementError(CANCELLED, "the backup was cancelled and its files were removed")

    async def backup_progress(self) -> Result:
        """Report how much of the running backup is written. A total of 0 is unknown."""
        backup = self._directory.running_backup
        done, total = (0, 0) if backup is None else backup.progress()
        return {"bytes": done, "total_bytes": total}

    async def cancel_backup(self) -> Result:
        """Cancel the running backup, if any."""
        if self._backup_scope is not None:
            self._backup_scope.cancel()
        return {"cancelled": self._backup_scope is not None}

    def _growing_files(self) -> GrowingFiles:
        return GrowingFiles(
            set(self._node.growing_segments()), set(self._node.transient_line_ids())
        )
