"""Declaring, using and deleting a partitioned queue as one unit."""

from collections import Counter

import pytest
from pamqp.commands import Basic, Exchange, Queue
from pamqp.common import FieldTable

from amqbroker.config import Config, Permission, User
from amqbroker.core.topology.partitions import PARTITION_OF_ARGUMENT, check_partitions
from amqbroker.errors import ChannelException
from amqbroker.exchanges.base import Table
from amqbroker.exchanges.consistent_hash import ConsistentHashExchange
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel

NAMES = ["orders-0", "orders-1", "orders-2"]


def _arguments(partitions: int = 3, **queue: object) -> FieldTable:
    arguments: FieldTable = {"x-partitions": partitions}
    if queue:
        table: FieldTable = {f"x-{key.replace('_', '-')}": queue[key] for key in queue}
        arguments["x-partition-arguments"] = table
    return arguments


def _declare(
    ch: Channel, partitions: int = 3, *, name: str = "orders", durable: bool = True, **queue: object
) -> None:
    arguments = _arguments(partitions, **queue)
    ch.declare_exchange(name, "x-consistent-hash", durable=durable, arguments=arguments)


def _refused(ch: Channel, code: int, text: str, arguments: FieldTable | None = None) -> None:
    ch.send(
        Exchange.Declare(
            exchange="orders",
            exchange_type="x-consistent-hash",
            durable=True,
            arguments=arguments or _arguments(),
        )
    )
    close = ch.expect_channel_close(code)
    assert text in close.reply_text, close.reply_text
    ch.open()


def _exchange(name: str, partitions: int) -> ConsistentHashExchange:
    table: Table = {"x-partitions": partitions}
    return ConsistentHashExchange(name, "x-consistent-hash", False, False, False, table)


class RestrictedNode(MemoryNode):
    """A node whose user `fussy` lacks the permission `kind` on the last partition."""

    kind = ""

    def __init__(self, kind: str) -> None:
        RestrictedNode.kind = kind
        super().__init__()

    @staticmethod
    def _config() -> Config:
        config = MemoryNode._config()
        most = "^orders(-[01])?$"
        allowed = Permission(
            most if RestrictedNode.kind == "configure" else ".*",
            most if RestrictedNode.kind == "write" else ".*",
            most if RestrictedNode.kind == "read" else ".*",
        )
        user = User("fussy", password="fussy-pw", permissions={"/": allowed})
        return Config(vhosts=config.vhosts, users=(*config.users, user))


def _contents(ch: Channel, *names: str) -> dict[bytes, str]:
    """Drain the queues, and return each body's queue name."""
    return {body: name for name in names or NAMES for body in ch.get_bodies(name)}


def test_declaring_a_partitioned_exchange_creates_its_queues_and_bindings(
    node: MemoryNode, ch: Channel
) -> None:
    _declare(ch, single_active_consumer=True)
    assert sorted(node.vhost().queues) == NAMES
    for name in NAMES:
        queue = node.queue(name)
        assert queue.durable
        assert queue.arguments == {
            "x-single-active-consumer": True,
            PARTITION_OF_ARGUMENT: "orders",
        }
    bindings = node.vhost().exchanges["orders"].bindings()
    assert [(binding.destination.name, binding.key) for binding in bindings] == [
        (name, "1") for name in NAMES
    ]


def test_messages_with_one_key_stay_in_order_in_one_partition(
    node: MemoryNode, ch: Channel
) -> None:
    _declare(ch)
    for number in range(300):
        ch.publish(b"%d" % number, exchange="orders", key=f"customer {number % 30}")
    homes: dict[int, set[str]] = {}
    for name in NAMES:
        numbers = [int(body) for body in ch.get_bodies(name)]
        assert numbers == sorted(numbers)
        for number in numbers:
            homes.setdefault(number % 30, set()).add(name)
    assert all(len(names) == 1 for names in homes.values())
    assert len(Counter(min(names) for names in homes.values())) == 3


def test_a_partitioned_queue_survives_a_restart(node: MemoryNode, ch: Channel) -> None:
    _declare(ch)
    ch.publish(b"m", exchange="orders", key="k", properties=PERSISTENT)
    ch.sync()
    node.restart(clean=False)
    ch = node.channel()
    ch.publish(b"n", exchange="orders", key="k")
    found = _contents(ch)
    assert found[b"m"] == found[b"n"]
    ch.call(Exchange.Delete(exchange="orders"), Exchange.DeleteOk)
    node.restart(clean=False)
    assert not node.vhost().queues


def test_declare_ok_waits_until_all_partitions_are_durable(node: MemoryNode, ch: Channel) -> None:
    node.disk_is_slow = True
    ch.send(
        Exchange.Declare(
            exchange="orders",
            exchange_type="x-consistent-hash",
            durable=True,
            arguments=_arguments(),
        )
    )
    ch.peer.is_alive()
    assert not ch.peer.waiting()
    node.disk_is_slow = False
    ch.expect(Exchange.DeclareOk)


def test_a_transient_partitioned_queue_does_not_survive_a_restart(
    node: MemoryNode, ch: Channel
) -> None:
    _declare(ch, durable=False)
    node.restart(clean=True)
    assert not node.vhost().queues
    assert "orders" not in node.vhost().exchanges


def test_redeclaring_a_partitioned_queue_requires_equivalent_arguments(
    node: MemoryNode, ch: Channel
) -> None:
    _declare(ch, max_length=5)
    before = dict(node.vhost().queues)
    _declare(ch, max_length=5)
    assert node.vhost().queues == before
    _refused(ch, 406, "inequivalent arg 'x-partitions'", _arguments(4, max_length=5))
    _refused(ch, 406, "inequivalent arg 'x-partition-arguments'", _arguments(3, max_length=6))
    _refused(ch, 406, "inequivalent arg 'x-partition-arguments'", _arguments(3))
    assert node.vhost().queues == before


def test_a_redeclaration_cannot_add_partitions_to_an_exchange(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_exchange("orders", "x-consistent-hash", durable=True)
    _refused(ch, 406, "inequivalent arg 'x-partitions'")
    assert not node.vhost().queues


def test_a_redeclaration_recreates_a_deleted_partition(node: MemoryNode, ch: Channel) -> None:
    _declare(ch)
    ch.delete_queue("orders-1")
    ch.publish(b"1", exchange="orders", key="k")
    _declare(ch)
    assert sorted(node.vhost().queues) == NAMES
    assert len(node.vhost().exchanges["orders"].bindings()) == 3


def test_a_partition_name_clash_refuses_the_whole_declaration(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("orders-1")
    _refused(
        ch,
        406,
        "queue 'orders-1' in vhost '/' exists and is not a partition of exchange 'orders'",
    )
    assert list(node.vhost().queues) == ["orders-1"]
    assert "orders" not in node.vhost().exchanges


def test_invalid_queue_arguments_refuse_the_whole_declaration(
    node: MemoryNode, ch: Channel
) -> None:
    _refused(ch, 406, "invalid arg 'x-max-priority'", _arguments(3, max_priority=256))
    _refused(ch, 406, "{value_zero,0}", _arguments(3, expires=0))
    with pytest.raises(AssertionError, match="non-durable"):
        _declare(ch, durable=False, queue_type="quorum")
    assert not node.vhost().queues
    assert "orders" not in node.vhost().exchanges


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"x-partitions": 0}, "arg 'x-partitions' must be between 1 and 1000: 0"),
        ({"x-partitions": 1001}, "arg 'x-partitions' must be between 1 and 1000: 1001"),
        ({"x-partitions": "3"}, "invalid type 'longstr' for arg 'x-partitions'"),
        ({"x-partitions": True}, "invalid type 'bool' for arg 'x-partitions'"),
        (
            {"x-partitions": 3, "x-partition-arguments": 5},
            "invalid type 'signedint' for arg 'x-partition-arguments'",
        ),
        ({"x-partition-arguments": {}}, "arg 'x-partition-arguments' without 'x-partitions'"),
    ],
)
def test_invalid_partition_arguments_are_refused(
    node: MemoryNode, ch: Channel, arguments: FieldTable, text: str
) -> None:
    _refused(ch, 406, text, arguments)
    assert "orders" not in node.vhost().exchanges


def test_partition_names_over_255_bytes_are_refused(node: MemoryNode, ch: Channel) -> None:
    user = node.core_channel(ch).client.user
    vhost = node.vhost()
    for count, name in ((10, "x" * 253), (11, "x" * 252)):
        check_partitions(None, user, vhost, _exchange(name, count))
    with pytest.raises(ChannelException, match="names of more than 255 bytes"):
        check_partitions(None, user, vhost, _exchange("x" * 253, 11))


def test_a_partitioned_exchange_cannot_be_auto_delete(node: MemoryNode, ch: Channel) -> None:
    with pytest.raises(AssertionError, match="invalid property 'auto-delete' for partitioned"):
        ch.declare_exchange("orders", "x-consistent-hash", auto_delete=True, arguments=_arguments())
    assert not node.vhost().queues


def test_partitions_count_towards_the_vhost_queue_limit(node: MemoryNode, ch: Channel) -> None:
    node.vhost().max_queues = 3
    _declare(ch)
    ch.delete_queue("orders-0")
    ch.declare_queue("other")
    _refused(ch, 406, "queue limit in vhost '/' (3) is reached")
    assert len(node.vhost().queues) == 3


def test_declaring_partitions_needs_the_permissions_of_each_step(node: MemoryNode) -> None:
    """The user `alice` has full access only to names that begin with `mine-`."""
    alice = node.connect("alice").open_channel()
    _declare(alice, name="mine-orders")
    _refused(alice, 403, "configure access to exchange 'orders'")
    arguments = _arguments(3, dead_letter_exchange="others")
    alice.fails(
        Exchange.Declare(exchange="mine-2", exchange_type="x-consistent-hash", arguments=arguments),
        403,
    )
    assert "mine-2" not in node.vhost().exchanges


def test_a_dead_letter_exchange_needs_read_access_to_every_partition():
    node = RestrictedNode("read")
    with pytest.raises(AssertionError, match="read access to queue 'orders-2'"):
        _declare(node.connect("fussy").open_channel(), dead_letter_exchange="dead")
    assert not node.vhost().queues


@pytest.mark.parametrize("kind", ["configure", "write"])
def test_permissions_are_checked_for_every_partition(kind: str) -> None:
    """Declaring needs configure and write access. Deleting needs configure access."""
    node = RestrictedNode(kind)
    with pytest.raises(AssertionError, match=f"{kind} access to queue 'orders-2'"):
        _declare(node.connect("fussy").open_channel())
    assert not node.vhost().queues
    ch = node.channel()
    _declare(ch)
    fussy = node.connect("fussy").open_channel()
    _declare(fussy)
    if kind == "configure":
        fussy.fails(Exchange.Delete(exchange="orders"), 403)
    else:
        fussy.call(Exchange.Delete(exchange="orders"), Exchange.DeleteOk)


def test_deleting_the_exchange_deletes_its_partitions(node: MemoryNode, ch: Channel) -> None:
    """Their consumers are cancelled. Other bound queues are kept."""
    _declare(ch)
    ch.declare_queue("other")
    ch.bind("other", "orders", "5")
    other = node.channel()
    for channel in (ch, other):
        channel.consume("orders-0", "c")
    ch.send(Exchange.Delete(exchange="orders"))
    ch.expect(Exchange.DeleteOk)
    for channel in (ch, other):
        channel.expect(Basic.Cancel)
    assert list(node.vhost().queues) == ["other"]


def test_deleting_the_exchange_keeps_a_queue_that_reuses_a_partition_name(
    node: MemoryNode, ch: Channel
) -> None:
    _declare(ch)
    ch.delete_queue("orders-1")
    ch.declare_queue("orders-1")
    ch.call(Exchange.Delete(exchange="orders"), Exchange.DeleteOk)
    assert list(node.vhost().queues) == ["orders-1"]


def test_an_if_unused_delete_fails_while_partitions_have_consumers_or_other_bindings_exist(
    node: MemoryNode, ch: Channel
) -> None:
    _declare(ch)
    unless_used = Exchange.Delete(exchange="orders", if_unused=True)
    ch.consume("orders-2", "c")
    ch.fails(unless_used, 406, "PRECONDITION_FAILED - exchange 'orders' in vhost '/' in use")
    ch.declare_queue("other")
    ch.bind("other", "orders", "1")
    ch.fails(unless_used, 406)
    ch.delete_queue("other")
    ch.call(unless_used, Exchange.DeleteOk)
    assert not node.vhost().queues


def test_a_partition_can_be_redeclared_as_an_ordinary_queue(node: MemoryNode, ch: Channel) -> None:
    """Frameworks declare the queues that they consume, without knowing that they are partitions."""
    _declare(ch, max_length=5)
    ch.declare_queue("orders-1", durable=True, arguments={"x-max-length": 5})
    ch.fails(Queue.Declare(queue="orders-1", durable=True), 406)


def test_partitions_use_the_default_queue_type_of_the_vhost(node: MemoryNode, ch: Channel) -> None:
    node.vhost().default_queue_type = "quorum"
    _declare(ch)
    assert node.queue("orders-0").arguments["x-queue-type"] == "quorum"
    ch.declare_queue("orders-0", durable=True)
    _declare(ch, name="transient", durable=False)
    assert "x-queue-type" not in node.queue("transient-0").arguments


def test_each_partition_fails_over_to_its_next_single_active_consumer(
    node: MemoryNode, ch: Channel
) -> None:
    _declare(ch, 2, single_active_consumer=True)
    first, second = node.channel(), node.channel()
    for worker, names in ((first, ("orders-0", "orders-1")), (second, ("orders-1", "orders-0"))):
        for name in names:
            worker.consume(name, name)
    for number in range(4):
        ch.publish(b"%d" % number, exchange="orders", key="same")
    assert [first.expect_delivery().body for _ in range(4)] == [b"0", b"1", b"2", b"3"]
    first.close()
    assert [second.expect_delivery().body for _ in range(4)] == [b"0", b"1", b"2", b"3"]
