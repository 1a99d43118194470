"""Other kinds of run, on nodes whose budget for work on many queues is a single step per turn.

The few queues of a run then fill the backlogs as thousands do in a real cluster, and faults strike
while a failover, a handover or the loss of a connection has reached only some of the queues. Every
job likewise handles one item per turn. In the interpreted build, paging skips held messages two at
a time. A turn runs only a few of the clients' commands, but must not leave a remote settlement
waiting.
"""

from contextlib import contextmanager
from functools import partial
from itertools import chain
from unittest.mock import patch

from amqbroker.runtime.scheduler import SHARE_COUNT
from amqbroker.sessions.registry import registry_of
from amqbroker.wire.commands import is_urgent
from tests.sim import broken_links, messages, mixed
from tests.sim.bad_disks import runs as disk_runs
from tests.sim.features import runs
from tests.sim.slow_disks import runs as slow_disk_runs
from tests.sim.streams import runs as stream_runs
from tests.support.cluster.memory import MemoryCluster

KINDS = (
    broken_links.play,
    messages.play,
    messages.hand_over,
    partial(mixed.play, "mixed"),
    *(partial(runs.play, name) for name in ("features", "second-failures", "stalls", "isolations")),
    partial(stream_runs.play, "stream-failures"),
    partial(disk_runs.play, "bad-disks"),
    slow_disk_runs.KINDS["slow-disks"],
    *(partial(runs.play, name) for name in ("unique-jobs", "announcements")),
)


def _check_settlements(broker):
    """Assert that no urgent command waits in a proxy, where later messages overtake it."""
    for client in registry_of(broker).clients.values():
        if client.proxy_for:
            deferred = [each.deferred_commands for each in client.channels.values()]
            waiting = chain(client.pending_commands.commands, *deferred)
            assert not any(map(is_urgent, waiting)), f"a command of {client.name} waits"


def _smallest_budget(_cluster, node):
    _check_settlements(node.node.broker)
    node.node.broker.budget.size = SHARE_COUNT
    node.node.broker.context.fan_out_max = 1
    node.node.broker.output_budgets.set_limit(100, 1)
    # With the dozens of queues of a delayed exchange, a single step would make recovery too slow.
    return 1 + len(node.node.broker.queues_by_id) // 8


@contextmanager
def smallest_budgets():
    """Give all nodes the smallest budgets within the block."""
    with (
        patch.object(MemoryCluster, "steps_per_turn", _smallest_budget),
        patch("amqbroker.queues.unacked.SLICE_SIZE", 2),
        patch("amqbroker.queues.paging.held_index.SLICE_SIZE", 2),
        patch("amqbroker.queues.sorted_entries.CHUNK_MAX", 2),
    ):
        yield


def play(seed):
    """Play the kind of run that the seed selects, and return the number of confirmed messages."""
    with smallest_budgets():
        return KINDS[seed % len(KINDS)](seed)
