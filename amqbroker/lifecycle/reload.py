"""Reloads the configuration of a running broker, on SIGHUP or `amqbroker ctl reload`.

A reload is atomic: an error in the file or an invalid certificate leaves everything unchanged.
Logging, limits, alarms, certificates, encryption keys, users, virtual hosts, the cluster's secrets
and its ZooKeeper servers are updated. Changed settings that take effect only at start-up are
reported as needing a restart.
"""

import logging
from collections.abc import Callable
from typing import final

import anyio

from amqbroker.auth.users import ADMINISTRATOR
from amqbroker.commands.registry import BAD_DATA, FAILED
from amqbroker.config import Config, ConfigError
from amqbroker.config.changes import (
    changed_settings,
    reloaded_config,
    settings_needing_restart,
)
from amqbroker.config.encryption import key_sources
from amqbroker.core.events.audit import Actor, Event
from amqbroker.errors import DiskError
from amqbroker.lifecycle.endpoints import Endpoints
from amqbroker.lifecycle.key_rotation import KeyRotation
from amqbroker.lifecycle.startup_checks import warn_about_guest
from amqbroker.management.errors import ManagementError
from amqbroker.server import logs
from amqbroker.server.loop.runner import Runner
from amqbroker.server.resources.monitor import apply_limits
from amqbroker.server.tls.inventory import CertificateInventory

logger = logging.getLogger("amqbroker")

# A function that reads the configuration file again. It raises ConfigError.
type ConfigReader = Callable[[], Config]


@final
class ConfigReloader:
    """Reloads a broker's configuration, or only its certificates and keys if `reread` is None."""

    def __init__(
        self,
        runner: Runner,
        endpoints: Endpoints,
        keys: KeyRotation,
        reread: ConfigReader | None,
    ) -> None:
        self._keys = keys
        # Loading the keys can take long, and reloads must not overlap.
        self._lock = anyio.Lock()
        self._sighup = anyio.Event()
        self._runner = runner
        self._reread = reread
        self._endpoints = endpoints
        self._cluster = endpoints.cluster
        self.inventory = CertificateInventory(runner.node, endpoints.certificates)

    def handle_sighup(self) -> None:
        """Make `run` reload the configuration."""
        self._sighup.set()

    async def run(self) -> None:
        """Reload after each SIGHUP, until cancelled. The outcome is logged and is an event."""
        while True:
            await self._sighup.wait()
            self._sighup = anyio.Event()
            details: dict[str, object]
            try:
                details = await self.reload()
            except ManagementError as error:
                details = {"error": error.code}
            except DiskError:
                details = {"error": FAILED}
            event = Event("reload", Actor("signal"), ADMINISTRATOR, details)
            self._runner.node.broker.events.record(event)

    async def reload(self) -> dict[str, object]:
        """Reload the configuration, and return the result of the `reload` command.

        If the reload is rejected, the reason is logged and ManagementError is raised.
        """
        try:
            async with self._lock:
                changed, restart, position = await self._reload()
        except ManagementError as error:
            for line in error.text.splitlines():
                logger.error("configuration not reloaded: %s", line)
            raise
        await self._runner.wait_durable(position)
        lines: dict[str, list[str]] = {}
        if self._cluster is not None:
            # The open connections would hide a mistake until the next restart.
            warnings = await self._cluster.check_connections()
            lines = await self._cluster.file_definitions.synchronize()
            if warnings:
                lines["warnings"] = warnings + lines.get("warnings", [])
        return {"changed": changed, "needs_restart": restart, **lines}

    async def _reload(self) -> tuple[list[str], list[str], int]:
        if self._reread is None:
            logger.info(
                "the configuration was not read from a file: reloading only the certificates"
                " and keys"
            )
            renewed = await self._renew_credentials(None)
            self._runner.end_turn()
            return renewed, [], 0
        try:
            after = self._reread()
        except ConfigError as error:
            text = "\n".join(str(problem) for problem in error.problems)
            raise ManagementError(BAD_DATA, text) from None
        renewed = await self._renew_credentials(after)
        before = self._runner.node.broker.config
        differing = changed_settings(before, after)
        fixed = settings_needing_restart(before, after)
        restart = [path for path in differing if path in fixed]
        changed = list({*differing} - {*fixed} | {*renewed})
        changed.sort()
        position = self._apply(before, reloaded_config(before, after))
        if "loopback_users" in changed or "users" in changed:
            warn_about_guest(self._runner.node.broker)
        logger.info("configuration reloaded: %s", ", ".join(changed) or "nothing has changed")
        if restart:
            logger.warning("changed settings that need a restart: %s", ", ".join(restart))
        return changed, restart, position

    async def _renew_credentials(self, config: Config | None) -> list[str]:
        """Reload both the certificates and the keys, or neither. Return the affected settings.

        If `config` is None, the settings themselves are unchanged.
        """
        encryption = (config or self._runner.node.broker.config).encryption
        keys = await self._keys.prepare(encryption)
        current = self._runner.node.broker.config
        effective = reloaded_config(current, config or current)
        before = self.inventory.files()
        self._endpoints.reload(effective)
        self.inventory.note_reload()
        renewed = [
            path for path, file in self.inventory.files().items() if file != before.get(path)
        ]
        self._runner.node.broker.authenticators.reload()
        sources = key_sources(encryption) if self._keys.apply(keys, encryption) else []
        return renewed + [f"encryption.{key}" for key in sources]

    def _apply(self, before: Config, config: Config) -> int:
        runner = self._runner
        if config.log != before.log:
            logs.configure(config.log.level, config.log.format)
        apply_limits(runner, config)
        position = runner.node.reconfigure(config, runner.now)
        runner.end_turn()
        return position
