"""Lets a command wait for the background cleanup or deletion that it has started."""

from __future__ import annotations

from collections.abc import Callable

from amqbroker.core.deletion_jobs import may_delete
from amqbroker.errors import CONTROLLER_CHANGED, ChangeAbandonedError
from amqbroker.server.runner import Runner


async def wait_for_cleanup(runner: Runner) -> None:
    """Wait until all purged messages are released and all forced closes are complete."""
    while runner.node.broker.cleanup.is_busy():
        await runner.wait_turn()


async def wait_for_running_deletions(runner: Runner) -> None:
    """Wait until the queues and exchanges that are being deleted now are gone."""
    running = runner.node.broker.cleanup.running_deletions
    for key, job in list(running.items()):
        while running.get(key) is job:
            await runner.wait_turn()


async def wait_for_deletion(runner: Runner, key: bytes, exists: Callable[[], bool]) -> None:
    """Wait until the object with this definition key is gone, and its deletion is durable.

    Raise ChangeAbandonedError if another node becomes the controller.
    """
    broker = runner.node.broker
    while exists() and may_delete(broker):
        await runner.wait_turn()
    if not may_delete(broker):
        raise ChangeAbandonedError(CONTROLLER_CHANGED)
    await runner.wait_durable(broker.journal.change_positions.get(key, 0))
