"""Validation of message properties, and route caching on channels."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pamqp.commands import Basic, Exchange, Queue

from amqbroker.errors import PRECONDITION_FAILED, ChannelException
from amqbroker.exchanges.base import Table
from amqbroker.queue_options import TIME_MS_MAX
from amqbroker.sessions.publish.publishing import cc_keys, check_expiration
from amqbroker.wire.addresses import copy_headers
from amqbroker.wire.properties import encode_header
from tests.support.node import MemoryNode
from tests.support.peer import Channel
from tests.support.queues.paging import PagingNode


@pytest.mark.parametrize("text", ["0", "1", "00010", "+5", "-0", str(TIME_MS_MAX)])
def test_an_expiration_is_a_whole_number_of_milliseconds(text: str) -> None:
    check_expiration(text)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "no_integer"),
        ("s", "no_integer"),
        ("-", "no_integer"),
        (" 1", "no_integer"),
        ("٣", "no_integer"),
        ("10s", '{leftover_string,"s"}'),
        ("1.5", '{leftover_string,".5"}'),
        ("-1", "{value_negative,-1}"),
        (str(TIME_MS_MAX + 1), f"{{value_too_large,{TIME_MS_MAX + 1}}}"),
    ],
)
def test_an_invalid_expiration_is_refused_with_a_reason(text: str, reason: str) -> None:
    with pytest.raises(ChannelException) as caught:
        check_expiration(text)
    assert caught.value.explanation == f"invalid expiration '{text}': {reason}"


@pytest.mark.nightly
@given(st.text(max_size=255) | st.from_regex(r"[+-]?[0-9]{1,255}", fullmatch=True))
def test_only_integers_in_range_are_accepted_as_an_expiration(text: str) -> None:
    try:
        check_expiration(text)
    except ChannelException:
        accepted = False
    else:
        accepted = True
    digits = text[1:] if text[:1] in ("+", "-") else text
    is_number = digits.isascii() and digits.isdigit()
    assert accepted == (is_number and 0 <= int(text) <= TIME_MS_MAX)


@pytest.mark.parametrize(
    ("value", "keys"),
    [(None, []), ([], []), (["a", 1, "b", None, ["c"], b"\xff"], ["a", "b"])],
)
def test_cc_keys_are_the_strings_in_the_header_array(value: object, keys: list[str]) -> None:
    headers: Table = {} if value is None else {"CC": value}
    assert cc_keys(headers, "CC") == keys


@pytest.mark.parametrize(
    ("value", "kind"), [("a", "longstr"), ({"a": 1}, "table"), (1, "signedint")]
)
def test_a_bcc_header_that_is_not_an_array_is_refused(value: object, kind: str) -> None:
    with pytest.raises(ChannelException) as caught:
        cc_keys({"BCC": value}, "BCC")
    assert caught.value.code == PRECONDITION_FAILED
    assert caught.value.explanation == (
        f'invalid message: {{unacceptable_type_in_header,"BCC",{kind}}}'
    )


@given(st.dictionaries(st.sampled_from(["CC", "BCC", "cc", "XCC", "a"]), st.just(["k"])))
def test_only_cc_and_bcc_are_decoded(headers: dict[str, list[str]]) -> None:
    """Missing one would lose a copy or reveal a BCC."""
    header = encode_header(0, {"headers": headers})
    assert copy_headers(header) == {name: ["k"] for name in headers if name in ("CC", "BCC")}


class TestCachedRoute:
    """A channel caches the route of its last publish. Every relevant change invalidates it."""

    def test_declaring_or_deleting_a_queue_invalidates_the_route(self, ch: Channel) -> None:
        ch.publish(b"0", key="q")
        ch.declare_queue("q")
        ch.publish(b"1", key="q")
        ch.delete_queue("q")
        ch.publish(b"2", key="q", mandatory=True)
        assert ch.expect_return().body == b"2"
        ch.declare_queue("q")
        ch.publish(b"3", key="q")
        assert ch.get_bodies("q") == [b"3"]

    def test_a_binding_made_on_another_channel_invalidates_the_route(
        self, node: MemoryNode, ch: Channel
    ) -> None:
        other = node.channel()
        other.declare_queue("q")
        ch.publish(b"0", exchange="amq.direct", key="k")
        other.bind("q", "amq.direct", "k")
        ch.publish(b"1", exchange="amq.direct", key="k")
        other.unbind("q", "amq.direct", "k")
        ch.publish(b"2", exchange="amq.direct", key="k")
        assert other.get_bodies("q") == [b"1"]

    def test_recreating_or_deleting_the_exchange_invalidates_the_route(self, ch: Channel) -> None:
        ch.declare_queue("q")
        ch.declare_exchange("x", "fanout")
        ch.bind("q", "x")
        ch.publish(b"0", exchange="x")
        ch.call(Exchange.Delete(exchange="x"), Exchange.DeleteOk)
        ch.declare_exchange("x", "fanout", internal=True)
        ch.publish(b"1", exchange="x")
        ch.expect_channel_close(403)
        ch.open()
        ch.call(Exchange.Delete(exchange="x"), Exchange.DeleteOk)
        ch.publish(b"2", exchange="x")
        ch.expect_channel_close(404, "NOT_FOUND - no exchange 'x' in vhost '/'")
        ch.open()
        assert ch.get_bodies("q") == [b"0"]

    def test_a_permission_is_checked_for_each_exchange(self, node: MemoryNode) -> None:
        ch = node.connect("alice").open_channel()
        ch.declare_exchange("mine-x", "fanout")
        ch.publish(b"0", exchange="mine-x")
        ch.publish(b"1", exchange="amq.fanout")
        ch.expect_channel_close(403)

    def test_the_deletion_of_an_exclusive_queue_invalidates_the_route(
        self, node: MemoryNode, ch: Channel
    ) -> None:
        owner = node.channel()
        owner.declare_queue("own", exclusive=True)
        ch.publish(b"0", key="own", mandatory=True)
        ch.expect_nothing()
        owner.peer.drop()
        ch.publish(b"1", key="own", mandatory=True)
        assert ch.expect_return().body == b"1"


def test_messages_of_one_route_share_one_address_object(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"0", b"1", b"2")
    messages = [entry.message for entry in node.queue("q").line.ready.entries()]
    assert len({id(message.address) for message in messages}) == 1


def test_the_bcc_header_is_removed_from_every_copy(ch: Channel) -> None:
    for queue in ("to", "copy", "blind"):
        ch.declare_queue(queue)
    ch.publish(b"m", key="to", headers={"CC": ["copy"], "BCC": ["blind"], "a": 1})
    for queue in ("to", "copy", "blind"):
        assert ch.must_get(queue, no_ack=True).headers == {"CC": ["copy"], "a": 1}


def test_confirm_numbers_restart_at_1_after_a_publish_closes_the_channel(ch: Channel) -> None:
    ch.declare_queue("q")
    ch.confirm()
    ch.publish(b"0", key="q")
    ch.expect_confirms(1)
    ch.publish(b"1", key="q", properties=Basic.Properties(expiration="soon"))
    ch.expect_channel_close(406)
    ch.open()
    ch.confirm()
    ch.publish(b"2", key="q")
    ch.expect_confirms(1)
    assert ch.get_bodies("q") == [b"0", b"2"]


def test_a_return_comes_before_its_confirm(ch: Channel) -> None:
    ch.confirm()
    ch.publish(b"0", key="nowhere", mandatory=True)
    assert ch.expect_return().body == b"0"
    ch.expect_confirms(1)


def test_a_message_routed_to_many_queues_is_stored_once(node: MemoryNode, ch: Channel) -> None:
    """Each queue has its own entry, with its own delivery state."""
    for number in range(3):
        ch.declare_queue(f"q{number}")
        ch.bind(f"q{number}", "amq.fanout")
    ch.publish(b"m", exchange="amq.fanout")
    entries = [node.queue(f"q{number}").line.ready.entries()[0] for number in range(3)]
    assert len({id(entry.message) for entry in entries}) == 1
    ch.nack(ch.must_get("q0").tag)
    ch.sync()
    assert [entry.redelivered for entry in entries] == [True, False, False]
    assert isinstance(ch.call(Queue.Purge(queue="q1"), Queue.PurgeOk), Queue.PurgeOk)
    assert node.queue("q2").line.ready.count == 1


HIDDEN = Basic.Properties(delivery_mode=2, headers={"BCC": ["dead"], "mine": 1})


@pytest.mark.parametrize("on_disk", [False, True])
def test_bcc_keys_survive_a_restart_and_stay_hidden(on_disk: bool) -> None:
    node = PagingNode() if on_disk else MemoryNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments={"x-dead-letter-exchange": ""})
    ch.fill("q", b"1", b"2", properties=HIDDEN)
    node.advance(1)
    node.restart(clean=False)
    ch = node.channel()
    ch.declare_queue("dead")
    assert node.queue("q").line.is_head_loaded() is not on_disk
    consumer = node.channel()
    consumer.qos(1)
    consumer.consume("q")
    message = consumer.expect_delivery(b"1")
    assert message.headers == {"mine": 1}
    message = ch.must_get("q")
    assert (message.body, message.headers) == (b"2", {"mine": 1})
    ch.reject(message.tag, requeue=False)
    ch.wait_ready("dead", 1)
    assert "BCC" not in ch.must_get("dead").headers


def test_returned_message_has_no_bcc(node: MemoryNode, ch: Channel) -> None:
    ch.publish(b"1", key="nowhere", properties=HIDDEN, mandatory=True)
    assert ch.expect_return().headers == {"mine": 1}


def test_a_queue_rewrites_headers_only_after_it_gets_a_bcc_message(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"1", properties=Basic.Properties(headers={"CC": ["c"]}))
    assert not node.queue("q").rewrites_headers
    ch.fill("q", b"2", properties=HIDDEN)
    assert node.queue("q").rewrites_headers


def test_a_message_of_exactly_the_maximum_size_is_accepted(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    node.core_client(ch.peer).message_size_max = 5
    ch.publish(b"12345", key="q")
    assert ch.get_bodies("q") == [b"12345"]
    ch.publish(b"123456", key="q")
    ch.expect_channel_close(406)
