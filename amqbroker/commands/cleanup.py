"""Lets a command wait for the background cleanup or deletion that it has started."""

from collections.abc import Callable

from amqbroker.core.topology.cleanup import all_have_left
from amqbroker.core.topology.deletion_jobs import may_delete
from amqbroker.errors import CONTROLLER_CHANGED, ChangeAbandonedError
from amqbroker.server.loop.runner import Runner
from amqbroker.sessions.registry import registry_of


async def wait_for_cleanup(runner: Runner) -> None:
    """Wait until all purged messages are released and all forced closes are complete."""
    await _wait_until(runner, runner.node.broker.cleanup.is_idle)


async def wait_for_requeues(runner: Runner) -> None:
    """Wait until the channels that have closed so far have requeued their deliveries."""
    # The runner of a rehearsal has only a broker.
    await _wait_until(runner, all_have_left(registry_of(runner.node.broker).closing_channels))


async def wait_for_running_deletions(runner: Runner) -> None:
    """Wait until the queues and exchanges that are being deleted now are gone."""
    await _wait_until(runner, all_have_left(runner.node.broker.cleanup.running_deletions))


async def wait_for_stored_messages(runner: Runner) -> None:
    """Wait until this node's queues have stored their transient messages, if they are doing so."""
    broker = runner.node.broker
    is_done = all_have_left(broker.transient_storage.queues)
    while not is_done():
        await runner.wait_turn()
        await runner.wait_durable(broker.journal.barrier_position())
    await runner.wait_durable(broker.journal.barrier_position())


async def _wait_until(runner: Runner, condition: Callable[[], bool]) -> None:
    while not condition():
        await runner.wait_signal(runner.node.broker.cleanup.progressed)


async def wait_for_deletion(runner: Runner, key: bytes, exists: Callable[[], bool]) -> None:
    """Wait until the object with this definition key is gone, and its deletion is durable.

    Raise ChangeAbandonedError if another node becomes the controller.
    """
    broker = runner.node.broker
    await _wait_until(runner, lambda: not (exists() and may_delete(broker)))
    if not may_delete(broker):
        raise ChangeAbandonedError(CONTROLLER_CHANGED)
    await runner.wait_durable(broker.journal.change_positions.get(key, 0))
