"""Reloads the configuration of a running broker, on SIGHUP or `amqbroker ctl reload`.

A reload is atomic: an error in the file or an invalid certificate leaves everything unchanged.
Logging, limits, alarms, certificates, users and virtual hosts are updated. Changed settings that
take effect only at start-up are reported as needing a restart.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import final

from amqbroker.admin.registry import BAD_DATA
from amqbroker.config import Config, ConfigError
from amqbroker.config.changes import (
    SETTINGS_NEEDING_RESTART,
    changed_settings,
    reloaded_config,
)
from amqbroker.management.errors import REFUSED, ManagementError
from amqbroker.server import logs
from amqbroker.server.guest import warn_about_guest
from amqbroker.server.listeners import Listeners
from amqbroker.server.monitor import apply_limits
from amqbroker.server.runner import Runner

logger = logging.getLogger("amqbroker")

# A function that reads the configuration file again. It raises ConfigError.
ConfigReader = Callable[[], Config]


@final
class ConfigReloader:
    """Reloads a broker's configuration, or only its certificates if `reread` is None."""

    def __init__(self, runner: Runner, listeners: Listeners, reread: ConfigReader | None) -> None:
        self._runner = runner
        self._listeners = listeners
        self._reread = reread

    def handle_sighup(self) -> None:
        """Reload the configuration on SIGHUP. Success or failure is reported only in the log."""
        with suppress(ManagementError):
            self.reload()

    def reload(self) -> tuple[list[str], list[str], int]:
        """Reload the configuration. Return (applied settings, settings that need a restart,
        position).

        The changes are durable once the journal reaches `position`. If the reload is rejected, the
        reason is logged and ManagementError is raised.
        """
        try:
            return self._reload()
        except ManagementError as error:
            for line in error.text.splitlines():
                logger.error("configuration not reloaded: %s", line)
            raise

    def _reload(self) -> tuple[list[str], list[str], int]:
        if self._reread is None:
            logger.info(
                "the configuration was not read from a file: reloading only the certificates"
            )
            self._reload_certificates(None)
            return self._listeners.renewed_certificates(), [], 0
        before = self._runner.node.broker.config
        try:
            after = self._reread()
        except ConfigError as error:
            text = "\n".join(str(problem) for problem in error.problems)
            raise ManagementError(BAD_DATA, text) from None
        self._reload_certificates(after)
        differing = changed_settings(before, after)
        restart = [path for path in differing if path in SETTINGS_NEEDING_RESTART]
        renewed = self._listeners.renewed_certificates()
        changed = [path for path in {*differing, *renewed} if path not in SETTINGS_NEEDING_RESTART]
        changed.sort()
        position = self._apply(before, reloaded_config(before, after))
        if "loopback_users" in changed or "users" in changed:
            warn_about_guest(self._runner.node.broker)
        logger.info("configuration reloaded: %s", ", ".join(changed) or "nothing has changed")
        if restart:
            logger.warning("changed settings that need a restart: %s", ", ".join(restart))
        return changed, restart, position

    def _reload_certificates(self, config: Config | None) -> None:
        # If the new file has no TLS listeners, it may have no certificate settings either.
        tls = config.tls if config is not None and config.tls_listeners else None
        problem = self._listeners.reload_certificates(tls)
        if problem:
            raise ManagementError(REFUSED, problem)

    def _apply(self, before: Config, config: Config) -> int:
        runner = self._runner
        if config.log != before.log:
            logs.configure(config.log.level, config.log.format)
        apply_limits(runner, config)
        position = runner.node.reconfigure(config, runner.now)
        runner.end_turn()
        return position
