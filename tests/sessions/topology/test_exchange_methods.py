"""Exchange methods: a refused method has no effect, and replies wait for the journal."""

import pytest
from pamqp import base
from pamqp.commands import Exchange
from pamqp.common import FieldTable

from amqbroker.auth.permissions import Permissions
from amqbroker.errors import ACCESS_REFUSED, ChannelException
from amqbroker.sessions.topology.exchange_methods import check_not_default
from tests.support.node import MemoryNode, assert_each_waits_for_the_disk
from tests.support.peer import Channel


@pytest.mark.parametrize(
    "method",
    [
        Exchange.Declare(exchange="x", exchange_type="fanout"),
        Exchange.Declare(exchange="x", exchange_type="direct", durable=True),
        Exchange.Declare(exchange="x", exchange_type="direct", auto_delete=True),
        Exchange.Declare(exchange="x", exchange_type="direct", internal=True),
        Exchange.Declare(
            exchange="x", exchange_type="direct", arguments={"alternate-exchange": "y"}
        ),
        Exchange.Declare(exchange="x", exchange_type="unheard-of"),
        Exchange.Delete(exchange="x", if_unused=True),
    ],
    ids=lambda method: str(dict(method)),
)
def test_a_refused_method_leaves_the_exchange_unchanged(
    node: MemoryNode, ch: Channel, method: base.Frame
) -> None:
    ch.declare_exchange("x", "direct")
    ch.declare_queue("q")
    ch.bind("q", "x", "k")
    before = node.vhost().exchanges["x"]
    ch.fails(method, 406)
    assert node.vhost().exchanges["x"] is before
    ch.publish(b"m", exchange="x", key="k")
    assert ch.get_bodies("q") == [b"m"]


@pytest.mark.parametrize(("write", "read"), [("", ".*"), (".*", "")])
def test_an_alternate_exchange_needs_read_and_write_permission(
    node: MemoryNode, write: str, read: str
) -> None:
    node.broker.users.users["alice"].permissions["/"] = Permissions(".*", write, read)
    ch = node.connect("alice").open_channel()
    ch.fails(Exchange.Declare(exchange="x", arguments={"alternate-exchange": "y"}), 403)
    ch.declare_exchange("x")


def test_a_non_string_alternate_exchange_is_refused(ch: Channel) -> None:
    ch.fails(
        Exchange.Declare(exchange="x", arguments={"alternate-exchange": 5}),
        406,
        "PRECONDITION_FAILED - invalid type 'signedint' for arg 'alternate-exchange' "
        "in exchange 'x' in vhost '/'",
    )
    assert not ch.exchange_exists("x")


@pytest.mark.parametrize(
    ("arguments", "difference"),
    [
        (
            {"hash-header": "order"},
            "'hash-header' for exchange 'x' in vhost '/': received 'order' but current is 'user'",
        ),
        (
            {"hash-property": "message_id"},
            "'hash-header' for exchange 'x' in vhost '/': "
            "received none but current is the value 'user' of type 'longstr'",
        ),
        (
            {"hash-header": "user", "hash-property": "message_id"},
            "'hash-property' for exchange 'x' in vhost '/': "
            "received the value 'message_id' of type 'longstr' but current is none",
        ),
    ],
)
def test_a_redeclaration_cannot_change_the_hashed_header_or_property(
    ch: Channel, arguments: FieldTable, difference: str
) -> None:
    ch.declare_exchange("x", "x-consistent-hash", arguments={"hash-header": "user"})
    ch.declare_exchange("x", "x-consistent-hash", arguments={"hash-header": "user", "other": 1})
    declare = Exchange.Declare(exchange="x", exchange_type="x-consistent-hash", arguments=arguments)
    ch.fails(declare, 406, f"PRECONDITION_FAILED - inequivalent arg {difference}")


def test_other_exchange_types_ignore_the_hash_arguments(ch: Channel) -> None:
    ch.declare_exchange("x", "direct", arguments={"hash-header": "user", "hash-property": 5})
    ch.declare_exchange("x", "direct", arguments={"hash-header": "order"})


def test_replies_to_durable_exchange_changes_wait_for_the_disk(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_exchange("y", "fanout", durable=True)
    changes: list[tuple[base.Frame, type[base.Frame]]] = [
        (
            Exchange.Declare(exchange="x", exchange_type="fanout", durable=True),
            Exchange.DeclareOk,
        ),
        (Exchange.Bind(destination="x", source="y"), Exchange.BindOk),
        (Exchange.Unbind(destination="x", source="y"), Exchange.UnbindOk),
        (Exchange.Delete(exchange="x"), Exchange.DeleteOk),
    ]
    assert_each_waits_for_the_disk(node, ch, changes)


def test_an_auto_delete_caused_by_an_unbind_survives_a_crash(node: MemoryNode, ch: Channel) -> None:
    ch.declare_exchange("x", "fanout", durable=True, auto_delete=True)
    ch.declare_exchange("y", "fanout", durable=True)
    ch.bind_exchange("y", "x")
    ch.call(Exchange.Unbind(destination="y", source="x"), Exchange.UnbindOk)
    node.restart(clean=False)
    ch = node.channel()
    assert not ch.exchange_exists("x")
    assert ch.exchange_exists("y")


def test_nowait_exchange_methods_take_effect_without_a_reply(node: MemoryNode, ch: Channel) -> None:
    ch.send(Exchange.Declare(exchange="x", exchange_type="fanout", nowait=True))
    ch.send(Exchange.Bind(destination="amq.fanout", source="x", nowait=True))
    ch.expect_nothing()
    assert node.vhost().exchanges["x"].has_bindings()
    ch.send(Exchange.Unbind(destination="amq.fanout", source="x", nowait=True))
    ch.send(Exchange.Delete(exchange="x", nowait=True))
    ch.expect_nothing()
    assert not ch.exchange_exists("x")


def test_deleting_an_exchange_removes_its_source_and_destination_bindings(
    node: MemoryNode, ch: Channel
) -> None:
    for name in ("a", "b", "c"):
        ch.declare_exchange(name, "fanout")
    ch.bind_exchange("b", "a")
    ch.bind_exchange("c", "b")
    ch.call(Exchange.Delete(exchange="b"), Exchange.DeleteOk)
    ch.declare_exchange("b", "fanout")
    assert not any(node.vhost().exchanges[name].has_bindings() for name in ("a", "b", "c"))
    ch.declare_queue("q")
    ch.bind("q", "c")
    ch.publish(b"m", exchange="a", mandatory=True)
    assert ch.expect_return().body == b"m"


def test_operations_on_the_default_exchange_are_refused() -> None:
    check_not_default("x")
    with pytest.raises(ChannelException) as caught:
        check_not_default("")
    assert caught.value.code == ACCESS_REFUSED


def test_exchange_binding_arguments_apply_to_routing_and_unbinding(ch: Channel) -> None:
    ch.declare_queue("q")
    ch.bind("q", "amq.fanout")
    arguments: FieldTable = {"x-match": "all", "kind": "wanted"}
    bind = Exchange.Bind(destination="amq.fanout", source="amq.headers", arguments=arguments)
    ch.call(bind, Exchange.BindOk)
    for kind in ("wanted", "other"):
        ch.publish(kind.encode(), exchange="amq.headers", headers={"kind": kind})
    assert ch.get_bodies("q") == [b"wanted"]
    for known, left in ((None, 1), (arguments, 0)):
        unbind = Exchange.Unbind(destination="amq.fanout", source="amq.headers", arguments=known)
        ch.call(unbind, Exchange.UnbindOk)
        ch.publish(exchange="amq.headers", headers={"kind": "wanted"})
        assert len(ch.get_bodies("q")) == left
