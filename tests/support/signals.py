"""Waiting for signals without an event loop, and the check that no wake-up was lost."""

from amqbroker.runtime.scheduler import Continuation
from amqbroker.sessions.registry import registry_of


async def wait_signal(runner, signal):
    """Implement `Runner.wait_signal` for a runner that only has `node` and `wait_turn`."""
    calls = []
    phase = runner.node.broker.scheduler.commands
    Continuation(phase, signal, lambda: True, lambda: calls.append(1)).wait_for(signal)
    while not calls:
        await runner.wait_turn()


def check_nothing_waits(broker):
    """Assert that no command or job of an idle, healthy broker still waits."""
    assert not broker.cleanup.progressed.waiters, f"{broker.name}: a job waits for a cleanup"
    assert not broker.backpressure_ended.waiters, f"{broker.name}: a job waits to publish"
    for client in registry_of(broker).clients.values():
        assert not client.pending_commands.commands, f"{client.name} has pending commands"
        for channel in client.channels.values():
            assert channel.wait is None, f"a channel of {client.name} waits"
