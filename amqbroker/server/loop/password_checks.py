"""Runs a node's checks of passwords and tokens, in threads or with a login back end."""

import os
from typing import TYPE_CHECKING, Final, final

import anyio
import anyio.to_thread

from amqbroker.auth.logins import PasswordCheck
from amqbroker.node import Node
from amqbroker.server.auth.checks import run_check

if TYPE_CHECKING:
    from amqbroker.server.loop.runner import Runner

# Password hashing is deliberately slow. Limit it to half of the CPUs, so that logins cannot starve
# established connections.
PASSWORD_THREADS: Final = max(1, (os.process_cpu_count() or 1) // 2)


@final
class PasswordChecks:
    """Limits the number of hashes that are computed at once."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._node: Node = runner.node
        self._limiter = anyio.CapacityLimiter(PASSWORD_THREADS)
        self._running_hashes = 0

    def start(self) -> None:
        """Start the checks that the node has requested, as far as threads are free."""
        for check in self._node.take_password_checks(PASSWORD_THREADS - self._running_hashes):
            if check.request is None:
                self._running_hashes += 1
            self._runner.start(self._check_password, check)

    async def _check_password(self, check: PasswordCheck) -> None:
        is_valid = await run_check(check, self._limiter)
        if check.request is None:
            self._running_hashes -= 1
        self._node.password_checked(check, is_valid, self._runner.now)
        self._runner.end_turn()
