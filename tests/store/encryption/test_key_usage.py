"""Which keys the files need while a key is being rotated."""

from random import Random

import pytest

from amqbroker.store.encryption.key_usage import bytes_by_key
from amqbroker.store.encryption.keyring import key_id
from amqbroker.store.format.mark import MARK_NAME
from amqbroker.store.format.seeds import SEEDS_NAME
from amqbroker.store.horizon_seal import SEAL_NAME
from tests.support.disk_nodes import PowerCutNode
from tests.support.messages import PERSISTENT
from tests.support.store.keys import make_key

OLD, NEW = key_id(make_key(1)), key_id(make_key(2))


def encrypted_node() -> PowerCutNode:
    """Return a node that has a few messages in each of two journal files."""
    node = PowerCutNode(Random(1), (1 << 20,), is_encrypted=True)
    for body in (b"first", b"second"):
        node.restart(clean=True)
        node.broker.memory.bytes_max = 1 << 30
        channel = node.channel()
        channel.declare_queue("q", durable=True)
        channel.publish(body, key="q", properties=PERSISTENT)
    return node


@pytest.mark.parametrize("restarts", [False, True], ids=["reload", "restart"])
def test_an_idle_node_rewrites_its_journal_with_the_new_key(restarts: bool) -> None:
    node = encrypted_node()
    disk = node.folder.disk
    assert node.channel().must_get("q").body == b"first"
    assert list(bytes_by_key(disk)) == [OLD]
    if restarts:
        disk.keys.rotate()
        node.restart(clean=True)
    else:
        disk.keys.rotate(node.broker.journal)
    node.run()
    sizes = [
        len(disk.content(name))
        for name in disk.names()
        if name not in (MARK_NAME, SEAL_NAME, SEEDS_NAME)
    ]
    assert bytes_by_key(disk) == {NEW: sum(sizes)}
    disk.keys.all = [make_key(2)]
    node.cut_power()
    assert node.channel().get_bodies("q") == [b"first", b"second"]


def test_a_segment_needs_its_key_until_it_is_consumed() -> None:
    node = encrypted_node()
    disk, memory, channel = node.folder.disk, node.broker.memory, node.channel()
    memory.bytes_max, memory.outbox.messages_max = 0, 100
    channel.publish(b"third", key="q", properties=PERSISTENT)
    disk.keys.rotate(node.broker.journal)
    node.run()
    old_bytes = bytes_by_key(disk)[OLD]
    channel.publish(b"fourth", key="q", properties=PERSISTENT)
    assert bytes_by_key(disk)[OLD] == old_bytes
    for _ in range(3):
        channel.ack(channel.must_get("q").tag)
    node.advance(1)
    assert list(bytes_by_key(disk)) == [NEW]
