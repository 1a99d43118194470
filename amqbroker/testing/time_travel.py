"""Advances a test broker's time.

Deadlines of messages follow the wall clock, which a test broker can set. The timeouts of queues and
consumers share the monotonic clock with heartbeats, so each of them is advanced separately.
"""

from math import inf
from typing import Final

from amqbroker.queues.limits.public import IdleTimeout
from amqbroker.server.loop.runner import Runner
from amqbroker.sessions.consume.ack_timeouts import AckWatch
from amqbroker.testing.broker_thread import BrokerThread
from amqbroker.transfer.leases import Lease

STEP_MIN_S: Final = 1.0


async def pass_time(thread: BrokerThread, seconds: float) -> None:
    """Advance the time, stopping wherever a queue expires.

    Whether a message expires before its queue does decides whether it is dead-lettered.
    """
    runner = thread.runner
    while True:
        targets = [each.target for each in runner.node.broker.timers.pending()]
        timeouts = [each for each in targets if isinstance(each, IdleTimeout)]
        idle = [each for each in timeouts if each.is_running() and not each.is_in_use()]
        step_s = min([seconds, *(max(each.deadline() - runner.now, STEP_MIN_S) for each in idle)])
        thread.environment.clock_offset_s += step_s
        runner.node.check_clock(runner.now, suspended_s=step_s)
        for target in targets:
            if step_s > 0 and isinstance(target, AckWatch | Lease):
                target.advance_clock(step_s)
        await _finish_due_work(runner)
        for each in idle:
            if step_s > 0 and each.is_running():
                each.advance_clock(step_s)
        await _finish_due_work(runner)
        seconds -= step_s
        if seconds <= 0:
            return


async def _finish_due_work(runner: Runner) -> None:
    timers, now = runner.node.broker.timers, runner.now
    runner.end_turn()
    await runner.wait_turn()
    while runner.node.has_work() or (timers.next_deadline() or inf) <= now:
        runner.end_turn()
        await runner.wait_turn()
        position = runner.node.broker.journal.barrier_position()
        runner.end_turn()
        await runner.wait_durable(position)
