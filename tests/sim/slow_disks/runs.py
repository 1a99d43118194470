"""The kinds of run with slow disks.

`slow-disks` combines them with all other faults, and checks that no confirmed message is lost. In
`one-slow-disk` nothing else fails, so it also checks which publishers are delayed and which
replicas are in sync.
"""

from pamqp.commands import Exchange, Queue

from tests.sim import messages
from tests.sim.slow_disks.workload import SlowDisks
from tests.support.cluster.slow_disk import restore_speed, slow_down
from tests.support.peer import Peer

# The time in which a slow write starts and is noticed, plus the ticks and the network delays of the
# nodes that report it. It is less than the shortest slow write.
DELAY_MAX_S = 1.2
# The time in which two slow writes are seen, and two changes are committed on the slow disk.
LEAVE_S = 16.0


def _create_run(seed):
    # `Run` derives the number of nodes from the seed: three or four here.
    run = messages.Run(3 * seed + 1 + seed % 2, parts=[SlowDisks])
    return run, run.parts[0]


def _confirm_count(run, part):
    return len(run.confirmed) + sum(len(each.confirmed) for each in part.publishers)


def with_other_faults(seed, steps=messages.STEPS):
    """Simulate a slow disk together with the usual faults, at a random fault rate per run."""
    run, part = _create_run(seed)
    run.fault_rate = run.cluster.random.choice((0.005, 0.02, 0.05))
    run.faults += [run.rebalance, run.lead_again, run.stall_link]
    run.weights += [2, 2, 4]
    part.slow_disk(run.cluster, run.cluster.nodes[part.slow])
    run.play(steps=steps)
    return _confirm_count(run, part)


def _run_for(run, seconds, each_step=lambda: None):
    end = run.cluster.now + seconds
    while run.cluster.now < end:
        run.cluster.step()
        for client in run.clients:
            client.step()
        each_step()


def _change_definitions(run, part):
    """Return a function that now and then declares an exchange or a queue."""
    peer = Peer(run.cluster.nodes[part.queues["alone"][0][0]].transport())
    run.cluster.is_busy = False
    peer.handshake()
    channel = peer.open_channel()
    run.cluster.is_busy = True

    def change():
        if run.cluster.random.random() < 0.003:
            name = f"new {run.cluster.steps}"
            channel.send(Exchange.Declare(exchange=name, durable=True, nowait=True))
            channel.send(Queue.Declare(queue=name, durable=True, nowait=True))

    return change


def one_slow_disk(seed):
    """Slow down one disk in a healthy cluster, then repair it."""
    run, part = _create_run(seed)
    cluster = run.cluster
    cluster.speed = lambda what: 0.9
    cluster.ticks = (0.005, 0.02, 0.03)
    run.clients = part.clients()
    change = _change_definitions(run, part)
    _run_for(run, 1.0)
    started_at = cluster.now
    slow_down(cluster.nodes[part.slow], cluster.random.choice((1.3, 2.0, 2.5)))
    _run_for(run, LEAVE_S, change)
    left_at = cluster.now

    def check_in_sync():
        assert part.slow not in part.in_sync("spares it"), "the slow mirror is in sync"
        assert part.slow in part.in_sync("needs it"), "a required mirror has left"

    _run_for(run, 6.0, check_in_sync)
    for each in part.publishers:
        assert each.nacks == 0, f"'{each.queue}' refused publishes"
        # A node whose memory is full of unwritten messages pauses all its publishers.
        may_be_paused = each.node.name == part.slow and cluster.has_little_memory
        if each.queue != "needs it" and not may_be_paused:
            # Publishes through the slow node wait for its disk if they precede the detection.
            is_delayed_at_first = each.queue == "spares it" or each.node.name == part.slow
            wait = each.longest_wait(left_at if is_delayed_at_first else started_at)
            assert wait < DELAY_MAX_S, f"'{each.queue}' via {each.node.name} waited {wait:.1f} s"
    restore_speed(cluster.nodes[part.slow])
    run.play(steps=0)
    return _confirm_count(run, part)


KINDS = {"slow-disks": with_other_faults, "one-slow-disk": one_slow_disk}
