"""Administrative actions on the queues, connections and messages of an in-memory node."""

import pytest
from pamqp.commands import Connection

from amqbroker.management import actions
from amqbroker.management.errors import ManagementError
from tests.support.factories import make_message
from tests.support.node import MemoryNode


def refused(action: object, *arguments: object) -> tuple[str, str]:
    """Call an action that must fail, and return the error's code and text."""
    with pytest.raises(ManagementError) as caught:
        action(*arguments)
    return caught.value.code, caught.value.text


def test_purge_removes_only_ready_messages() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2", b"3")
    ch.must_get("q")
    assert actions.purge_queue(node.broker, "/", "q") == 2
    assert node.queue("q").ready_count() == 0
    assert node.queue("q").unacked_count == 1
    code, text = refused(actions.purge_queue, node.broker, "/", "nothing")
    assert (code, text) == ("not-found", "there is no queue 'nothing' in vhost '/'")
    assert refused(actions.purge_queue, node.broker, "x", "q")[0] == "not-found"


def test_delete_queue_honours_if_empty_and_if_unused() -> None:
    node = MemoryNode()
    ch = node.channel()
    broker = node.broker
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"1", b"2")
    code, text = refused(actions.delete_queue, broker, "/", "q", True)
    assert (code, text) == ("refused", "queue 'q' in vhost '/' is not empty")
    tag = ch.consume("q")
    code, text = refused(actions.delete_queue, broker, "/", "q", False, True)
    assert (code, text) == ("refused", "queue 'q' in vhost '/' has consumers")
    ch.cancel(tag)
    messages, position = actions.delete_queue(broker, "/", "q", False, True)
    assert messages == 0  # both are unacknowledged
    assert position > 0
    assert "q" not in node.vhost().queues


def test_a_connection_is_closed_with_a_reason() -> None:
    node = MemoryNode()
    first, second = node.connect(), node.connect()
    client = node.core_client(first)
    broker = node.broker
    actions.close_connection(broker, f"<{client.id}>", "maintenance")
    node.run()
    close = first.expect(Connection.Close)
    assert (close.reply_code, close.reply_text) == (320, "CONNECTION_FORCED - maintenance")
    assert second.is_alive()
    actions.close_connection(broker, node.core_client(second).name, "too")
    node.run()
    assert second.expect(Connection.Close).reply_code == 320
    code, text = refused(actions.close_connection, broker, "<7>", "x")
    assert code == "not-found"
    assert text.startswith("there is no connection '<7>': ")


def test_close_connections_stops_at_its_limit() -> None:
    node = MemoryNode()
    peers = [node.connect() for _ in range(3)]
    broker = node.broker
    assert actions.close_connections(broker, "bye", limit=2) == 2
    node.run()
    for peer in peers[:2]:
        peer.expect(Connection.Close)
    assert peers[2].is_alive()
    assert actions.close_connections(broker, "bye", limit=2) == 1
    assert refused(actions.close_connections, broker, "bye", "", "", -1)[0] == "bad-argument"


def test_close_connections_filters_by_vhost_and_user() -> None:
    node = MemoryNode()
    guest, stranger = node.connect(), node.connect("stranger", "other")
    alice = node.connect("alice")
    broker = node.broker
    assert actions.close_connections(broker, "bye", vhost="other") == 1
    assert actions.close_connections(broker, "bye", user="alice") == 1
    assert actions.close_connections(broker, "bye", vhost="other") == 0
    node.run()
    stranger.expect(Connection.Close)
    alice.expect(Connection.Close)
    assert guest.is_alive()
    assert actions.close_connections(broker, "bye") == 1
    assert refused(actions.close_connections, broker, "x", "nowhere")[0] == "not-found"
    assert refused(actions.close_connections, broker, "x", "", "nobody")[0] == "no-such-user"


@pytest.mark.parametrize(
    ("properties", "text"),
    [
        ({"color": "red"}, "no such message property: color"),
        ({"content_type": 7}, "the message property content_type cannot be a int"),
        ({"app_id": "x" * 256}, "is longer than 255 bytes"),
        ({"priority": 256}, "the property priority must be an integer from 0 to 255"),
        ({"priority": True}, "the property priority must be an integer"),
        ({"timestamp": -1}, "the property timestamp must be an integer"),
        ({"headers": {"a": 2**63}}, "headers.a: not a 64-bit integer"),
        ({"headers": 1}, "the message property headers cannot be a int"),
    ],
)
def test_invalid_message_properties_are_refused(properties: dict[str, object], text: str) -> None:
    code, found = refused(actions.make_message, "", "q", properties, b"")
    assert code == "bad-argument"
    assert text in found


def test_an_overlong_exchange_name_is_refused() -> None:
    assert refused(actions.make_message, "x" * 256, "q", {}, b"") == (
        "bad-argument",
        "the exchange has 256 bytes, but the limit is 255",
    )


def test_a_message_row_has_the_properties_and_a_text_or_base64_body() -> None:
    properties: dict[str, object] = {"delivery_mode": 2, "headers": {"a": [1, "b"]}}
    made = actions.make_message("x", "k", properties, b"text")
    assert made.persistent
    row = actions.message_row(made, True, 2, 100)
    assert row == ["x", "k", True, 2, properties, 4, "string", "text"]
    binary = actions.message_row(make_message(b"\xff\x00"), False, 0, 100)
    assert binary[5:] == [2, "base64", "/wA="]


def test_a_message_row_omits_the_bcc_header() -> None:
    made = actions.make_message("x", "k", {"headers": {"BCC": ["a"], "b": 1}}, b"")
    assert actions.message_row(made, False, 0, 1)[4] == {"headers": {"b": 1}}


def test_a_long_body_is_truncated_at_a_character_boundary() -> None:
    row = actions.message_row(make_message("aéé".encode()), False, 0, 4)
    assert row[5:] == [5, "string", "aé"]
    assert actions.message_row(make_message(b"a"), False, 0, 0)[5:] == [1, "string", ""]


def test_a_message_row_has_one_value_per_column() -> None:
    row = actions.message_row(make_message(), False, 0, 1)
    assert len(row) == len(actions.MESSAGE_COLUMNS)
