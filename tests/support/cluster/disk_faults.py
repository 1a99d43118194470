"""Disk faults for `MemoryCluster` nodes, and shared steps for the tests that inject them."""

from copy import deepcopy

from pamqp.commands import Basic

from amqbroker.queues.replication.replica import attach
from tests.support.cluster.access import channel, queue

# A stopped node has left the register and all in-sync sets after this time.
LEAVE_S = 4.0
# Nodes that have started have compared their disks and caught up after this time.
HEAL_S = 5.0


def snapshot(cluster, node):
    """Return a copy of a node's files."""
    disk = cluster.nodes[node]._disk
    return deepcopy((disk.files, disk.segments, disk.snapshot))


def revert(cluster, node, files, *, is_noticed=False):
    """Replace the files of a stopped node with a snapshot."""
    disk = cluster.nodes[node]._disk
    disk.is_restored = is_noticed
    disk.files, disk.segments, disk.snapshot = deepcopy(files)


def damage_journal(cluster, node, text):
    """Flip a bit in each journal block of a stopped node that contains `text`."""
    disk = cluster.nodes[node]._disk
    assert disk.contains(text)
    for data in disk.files.values():
        while text in data:
            data[data.index(text)] ^= 1
    disk.may_be_damaged = True


def page_out(cluster, node, name="q"):
    """Move the messages of a mirror or a stream to a segment."""
    attach(queue(cluster, node, name).line, queue(cluster, node, name).replicator).move_to_segments(
        0
    )
    cluster.advance(0.2)


def damage_segment(cluster, node, name="q"):
    """Flip a bit in the first segment of a queue, and return the segment."""
    segment = queue(cluster, node, name).line.log.backlog.segments[0]
    cluster.nodes[node]._disk.segments[segment.name][-1] ^= 1
    return segment


def confirmed(cluster, node, numbers, name="q", **properties):
    """Publish numbered messages through a node, and wait for their confirms."""
    ch = channel(cluster, node)
    ch.confirm()
    for number in numbers:
        message = Basic.Properties(delivery_mode=2, **properties)
        ch.publish(b"message %d" % number, key=name, properties=message)
    cluster.advance(0.2)
    ch.expect_confirms(len(numbers))


def contents(cluster, node, name="q"):
    """Consume a queue through a node, and return the numbers of its messages."""
    return [int(body.split()[1]) for body in channel(cluster, node).get_bodies(name)]


def power_cut(cluster):
    for node in cluster.up():
        node.stop()


def stop_in_turn(cluster, nodes):
    """Stop nodes one after another, so that each leaves the cluster before the next stops."""
    for node in nodes:
        cluster.nodes[node].stop()
        cluster.advance(LEAVE_S)


def start_in_turn(cluster, nodes):
    for node in nodes:
        cluster.nodes[node].start()
        cluster.advance(HEAL_S)


def lead(cluster, node, name="q"):
    """Hand a queue over to a node."""
    controller = cluster.administered
    controller.cluster.handovers.move(controller.vhosts["/"].queues[name], node)
    cluster.advance(1.0)
    assert queue(cluster, node, name).leader == node


def has_logged(cluster, node, text):
    return any(text in line for line in cluster.nodes[node].log_lines)
