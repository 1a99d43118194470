"""Lets a command wait for the background cleanup that it has started (core/cleanup.py)."""

from __future__ import annotations

from amqbroker.server.runner import Runner


async def wait_for_cleanup(runner: Runner) -> None:
    """Wait until all purged messages are released and all forced closes are complete."""
    while runner.node.broker.cleanup.is_busy():
        await runner.wait_turn()
