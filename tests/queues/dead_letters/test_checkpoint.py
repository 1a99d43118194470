"""Pending dead letters resume from a checkpoint after a restart or a leader change."""

import pytest

from amqbroker.queues.dead_letters.checkpoint import (
    COPIED,
    DIED,
    DeadLetterCheckpoint,
    stored_record,
)
from amqbroker.queues.states import held_count
from tests.support.cluster.memory import MemoryCluster
from tests.support.factories import make_entry, make_queue
from tests.support.messages import PERSISTENT
from tests.support.peer import Peer
from tests.support.queues.dead_letters import (
    AT_LEAST_ONCE,
    BODIES,
    FULL,
    ONE_AT_A_TIME,
    add_target,
    reject,
)

QUORUM = {"x-queue-type": "quorum"}


def channel(cluster, node):
    peer = Peer(cluster.nodes[node].transport())
    peer.handshake()
    return peer.open_channel()


def test_a_checkpoint_round_trips_through_its_encoding():
    entries = [make_entry(make_queue(), index) for index in range(3)]
    checkpoint = DeadLetterCheckpoint(b"")
    checkpoint.add(DIED, entries[0], 2)
    for target_id in (7, 8):
        checkpoint.add(COPIED, entries[2], target_id)
    decoded = DeadLetterCheckpoint(checkpoint.encode())
    assert [decoded.values_of(DIED, entry) for entry in entries] == [[2], [], []]
    assert [decoded.values_of(COPIED, entry) for entry in entries] == [[], [], [7, 8]]


@pytest.mark.parametrize("clean", [True, False])
def test_unroutable_dead_letters_stay_pending_after_a_restart(node, ch, clean):
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    reject(ch, BODIES)
    ch.fill("q", b"live", properties=PERSISTENT)
    for _ in range(2):
        node.advance(1.0)
        node.restart(clean=clean)
    ch = node.channel()
    assert ch.get_bodies("q") == [b"live"]
    add_target(ch)
    letters = [ch.must_get("dead", no_ack=True) for _ in BODIES]
    assert [letter.body for letter in letters] == BODIES
    assert {letter.properties.headers["x-first-death-reason"] for letter in letters} == {"rejected"}


def test_restored_dead_letters_do_not_count_towards_the_length_limit(node, ch):
    ch.declare_queue("q", durable=True, arguments={**AT_LEAST_ONCE, "x-max-length": 3})
    reject(ch, BODIES)
    ch.fill("q", b"live", properties=PERSISTENT)
    node.restart(clean=True)
    ch = node.channel()
    add_target(ch)
    assert (ch.get_bodies("q"), ch.get_bodies("dead")) == ([b"live"], BODIES)


@pytest.mark.parametrize("arguments", [AT_LEAST_ONCE, {"x-dead-letter-exchange": "dlx"}])
def test_a_clean_restart_does_not_duplicate_dead_letters(node, ch, arguments):
    add_target(ch, "audit")
    add_target(ch, "small", ONE_AT_A_TIME)
    ch.declare_queue("q", durable=True, arguments={**arguments, "x-message-ttl": 100})
    ch.fill("q", *BODIES, properties=PERSISTENT)
    for _ in range(3):
        node.advance(1.0)
        node.restart(clean=True)
    ch = node.channel()
    assert (ch.get_bodies("small"), ch.get_bodies("audit")) == (BODIES, BODIES)
    node.advance(1.0)
    assert stored_record(node.queue("q")) == b""


def test_the_checkpoint_is_deleted_with_its_queue(node, ch):
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    queue = node.queue("q")
    reject(ch, BODIES)
    node.advance(1.0)
    assert stored_record(queue) != b""
    ch.delete_queue("q")
    node.advance(1.0)
    assert not [key for key in node.broker.journal.definitions if b"dead-letters" in key]


def test_a_new_leader_continues_from_the_checkpoint():
    cluster = MemoryCluster()
    ch = channel(cluster, "b")
    add_target(ch, "audit", QUORUM)
    add_target(ch, "small", {**QUORUM, **ONE_AT_A_TIME})
    ch = channel(cluster, "a")
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    cluster.advance(1.0)
    reject(ch, BODIES)
    cluster.advance(1.0)
    cluster.nodes["a"].stop()
    cluster.advance(5.0)
    ch = channel(cluster, "b")
    assert (ch.get_bodies("q"), ch.get_bodies("audit")) == ([], BODIES)
    # No time passes, so the target's leader must report when it has room.
    assert ch.get_bodies("small") == BODIES


@pytest.mark.long
def test_pending_dead_letters_survive_target_deletion_and_failover():
    cluster = MemoryCluster()
    add_target(channel(cluster, "b"), "full", {**QUORUM, **FULL})
    ch = channel(cluster, "a")
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    cluster.advance(1.0)
    reject(ch, BODIES)
    channel(cluster, "b").delete_queue("full")
    cluster.advance(1.0)
    assert held_count(cluster.nodes["a"].node.broker.vhosts["/"].queues["q"]) == 3
    cluster.nodes["a"].stop()
    cluster.advance(5.0)
    ch = channel(cluster, "c")
    add_target(ch)
    assert (ch.get_bodies("q"), ch.get_bodies("dead")) == ([], BODIES)


def test_a_dead_letter_still_waits_for_its_target_if_a_restart_removes_the_route(node, ch):
    ch.declare_exchange("dlx", "fanout", durable=False)
    for name, arguments in (("audit", {}), ("small", ONE_AT_A_TIME)):
        ch.declare_queue(name, durable=True, arguments=arguments)
        ch.bind(name, "dlx")
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    reject(ch, BODIES)
    for _ in range(2):
        node.advance(1.0)
        node.restart(clean=True)
    ch = node.channel()
    assert (ch.get_bodies("small"), ch.get_bodies("audit")) == (BODIES, BODIES)
