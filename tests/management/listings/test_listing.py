"""Listings of an in-memory node's objects."""

from typing import Any

import pytest
from pamqp.commands import Connection, Queue, Tx

from amqbroker.management.errors import ManagementError
from amqbroker.management.listings.connections import CHANNELS, CONNECTIONS
from amqbroker.management.listings.consumers import CONSUMERS
from amqbroker.management.listings.exchanges import BINDINGS, EXCHANGES
from amqbroker.management.listings.listing import ListingSpec
from amqbroker.management.listings.queue_columns import STREAM_COLUMNS
from amqbroker.management.listings.queues import QUEUES
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.queues.paging import PagingNode, fill

KINDS = (QUEUES, EXCHANGES, BINDINGS, CONNECTIONS, CHANNELS, CONSUMERS)


def rows(node: MemoryNode, kind: object, *columns: str, vhost: str = "/") -> list[list[object]]:
    """Return all rows of a listing."""
    return list(kind.rows(node.broker, list(columns), vhost))


def test_queue_rows_report_message_counts_and_properties() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("a", durable=True, arguments={"x-queue-type": "quorum"})
    ch.declare_queue("b", exclusive=True)
    ch.fill("a", b"1", b"2", b"3")
    ch.must_get("a")
    assert rows(node, QUEUES) == [["a", 3], ["b", 0]]
    assert rows(node, QUEUES, "messages_unacknowledged", "messages_ready", "type") == [
        [1, 2, "quorum"],
        [0, 0, "classic"],
    ]
    pid = f"<{node.core_client(ch.peer).id}>"
    assert rows(node, QUEUES, "name", "durable", "exclusive", "owner_pid") == [
        ["a", True, False, ""],
        ["b", False, True, pid],
    ]
    assert rows(node, QUEUES, "arguments")[0] == [{"x-queue-type": "quorum"}]


def test_queue_rows_count_paged_out_messages() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, b"1", b"2")
    columns = ("messages", "messages_ram", "messages_paged_out")
    assert rows(node, QUEUES, *columns) == [[2, 0, 2]]


def test_a_listing_covers_one_virtual_host_or_all() -> None:
    node = MemoryNode()
    node.channel().declare_queue("here")
    node.connect("stranger", "other").open_channel().declare_queue("there")
    assert rows(node, QUEUES, "name") == [["here"]]
    assert rows(node, QUEUES, "name", "vhost", vhost="") == [["here", "/"], ["there", "other"]]
    assert len(rows(node, CONNECTIONS, "user", vhost="other")) == 1
    assert len(rows(node, CONNECTIONS, "user", vhost="")) == 2
    with pytest.raises(ManagementError, match="Virtual host 'nowhere' does not exist"):
        rows(node, QUEUES, vhost="nowhere")


def test_a_listing_can_be_filtered_by_name() -> None:
    node = MemoryNode()
    node.channel().declare_queue("q")
    node.channel().declare_queue("q2")
    node.connect("stranger", "other").open_channel().declare_queue("q")
    broker = node.broker

    def named(kind: ListingSpec[Any], name: str, vhost: str = "") -> list[list[object]]:
        return list(kind.rows(broker, ["name", "vhost"], vhost, [name]))

    assert named(QUEUES, "q") == [["q", "/"], ["q", "other"]]
    assert named(QUEUES, "q", "other") == [["q", "other"]]
    assert named(QUEUES, "q3") == []
    assert list(QUEUES.rows(broker, ["name"], "/", ["q2", "none", "q"])) == [["q2"], ["q"]]
    assert named(EXCHANGES, "amq.topic", "/") == [["amq.topic", "/"]]


def test_exchanges_and_bindings_are_listed_including_the_defaults() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_exchange("x", "topic", durable=True)
    ch.declare_queue("q")
    ch.bind("q", "x", "a.#")
    ch.bind_exchange("x", "amq.fanout")
    assert ["x", "topic"] in rows(node, EXCHANGES)
    assert ["", "direct"] in rows(node, EXCHANGES)
    assert rows(node, BINDINGS) == [
        ["", "exchange", "q", "queue", "q", {}],
        ["amq.fanout", "exchange", "x", "exchange", "", {}],
        ["x", "exchange", "q", "queue", "a.#", {}],
    ]
    found = BINDINGS.rows(node.broker, ["source_name"], "/", ["q"])
    assert list(found) == [[""], ["x"]]


def test_connection_and_channel_rows_report_their_state() -> None:
    node = MemoryNode()
    ch = node.channel()
    other = ch.peer.open_channel()
    node.transport()  # has not sent a byte yet
    client = node.core_client(ch.peer)
    assert rows(node, CONNECTIONS, vhost="") == [
        ["guest", "127.0.0.1", 40001, "running"],
        ["", "127.0.0.1", 40002, "starting"],
    ]
    (row,) = rows(node, CONNECTIONS, "pid", "name", "channels", "frame_max", "auth_mechanism")
    assert row == [f"<{client.id}>", client.name, 2, 131_072, "PLAIN"]
    (properties,), (none,) = rows(node, CONNECTIONS, "client_properties", vhost="")
    assert properties["capabilities"]["connection.blocked"]
    assert none == {}
    ch.confirm()
    ch.declare_queue("q", durable=True)
    node.disk_is_slow = True
    ch.publish(b"m", key="q", properties=PERSISTENT)
    other.send(Tx.Select())
    other.publish(b"m", key="q")
    columns = ("number", "confirm", "transactional", "messages_unconfirmed", "messages_uncommitted")
    assert rows(node, CHANNELS, *columns) == [[1, True, False, 1, 0], [2, False, True, 0, 1]]
    assert rows(node, CHANNELS, "pid", "connection")[1] == [f"<{client.id}.2>", f"<{client.id}>"]


def test_a_connection_that_has_ended_is_not_listed() -> None:
    node = MemoryNode()
    peer = node.connect()
    node.paused = True
    peer.send(0, Connection.Close(200, "", 0, 0))
    assert rows(node, CONNECTIONS, "state") == [["running"]]
    node.settle()
    assert rows(node, CONNECTIONS, "state") == []


def test_consumer_rows_show_the_active_and_exclusive_consumers() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q", arguments={"x-single-active-consumer": True})
    ch.qos(5)
    first, second = ch.consume("q"), ch.consume("q", no_ack=True)
    pid = f"<{node.core_client(ch.peer).id}.1>"
    assert rows(node, CONSUMERS) == [
        ["q", pid, first, True, 5, True, {}],
        ["q", pid, second, False, 5, False, {}],
    ]
    assert rows(node, QUEUES, "consumers", "single_active_consumer_tag") == [[2, first]]
    ch.declare_queue("r")
    tag = ch.consume("r", exclusive=True)
    found = rows(node, QUEUES, "exclusive_consumer_tag", "exclusive_consumer_pid")
    assert found == [["", ""], [tag, pid]]


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_every_column_has_a_value(kind: object) -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q")
    ch.bind("q", "amq.direct", "k")
    ch.consume("q")
    columns = list(kind.columns)
    (row, *_) = rows(node, kind, *columns)
    missing = {column for column, value in zip(columns, row, strict=True) if value is None}
    assert missing <= {column.name for column in STREAM_COLUMNS}


def test_an_unknown_column_is_refused_before_anything_is_listed() -> None:
    node = MemoryNode()
    with pytest.raises(ManagementError) as caught:
        QUEUES.rows(node.broker, ["nam"], "/")
    assert caught.value.code == "bad-argument"
    assert caught.value.text.startswith(
        "queues have no column 'nam' (did you mean name?); valid columns: name, vhost, type,"
    )


def test_a_queue_deleted_during_a_listing_is_omitted() -> None:
    node = MemoryNode()
    ch = node.channel()
    for name in ("a", "b", "c"):
        ch.declare_queue(name)
    found = QUEUES.rows(node.broker, ["name"], "/")
    assert next(found) == ["a"]
    ch.call(Queue.Delete(queue="b"), Queue.DeleteOk)
    assert list(found) == [["c"]]
