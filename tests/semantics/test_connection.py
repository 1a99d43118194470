"""Connections from the protocol header to connection.open."""

import pytest
from pamqp.commands import Basic, Connection, Queue

from tests.support import wire
from tests.support.peer import CAPABILITIES, Peer

from .conftest import Bench
from .marks import differs_on_reference

REFUSED = (
    "ACCESS_REFUSED - Login was refused using authentication mechanism {}. "
    "For details see the broker logfile."
)


def _greeted(bench: Bench) -> Peer:
    peer = bench.raw()
    peer.greet()
    return peer


@pytest.mark.parametrize("header", [b"AMQP\x00\x00\x09\x01", b"AMQP\x01\x01\x00\x09"])
def test_both_0_9_protocol_headers_are_accepted(bench: Bench, header: bytes) -> None:
    peer = bench.raw()
    start = peer.greet(header)
    assert (start.version_major, start.version_minor) == (0, 9)
    peer.log_in()
    peer.tune_ok()
    peer.open()
    assert peer.is_alive()


def test_header_may_arrive_byte_by_byte(bench: Bench) -> None:
    peer = bench.raw()
    for byte in b"AMQP\x00\x00\x09":
        peer.send_raw(bytes([byte]))
    peer.greet(b"\x01")


@differs_on_reference("RabbitMQ 3 still speaks 0-8")
@pytest.mark.parametrize("header", [b"AMQP\x01\x01\x08\x00", b"AMQP\x01\x01\x09\x01"])
def test_headers_of_0_8_are_unknown(bench: Bench, header: bytes) -> None:
    peer = bench.raw()
    peer.send_raw(header)
    peer.expect_dropped()
    assert peer.protocol_header == b"AMQP\x00\x00\x09\x01"


@pytest.mark.parametrize(
    "header",
    [
        b"AMQP\x00\x01\x00\x00",
        b"AMQP\x00\x00\x08\x00",
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01",
        b"nonsense",
    ],
)
def test_other_protocol_headers_are_answered_with_the_0_9_1_header(
    bench: Bench, header: bytes
) -> None:
    peer = bench.raw()
    peer.send_raw(header)
    peer.expect_dropped()
    assert peer.protocol_header == b"AMQP\x00\x00\x09\x01"


def test_closing_a_socket_without_sending_is_harmless(bench: Bench) -> None:
    bench.raw().drop()
    assert bench.connect().is_alive()


def test_connection_start_offers_plain_amqplain_and_en_us(bench: Bench) -> None:
    peer = _greeted(bench)
    assert peer.start is not None
    assert peer.start.locales == "en_US"
    assert set(peer.start.mechanisms.split(" ")) == {"PLAIN", "AMQPLAIN"}


def test_server_properties_have_the_standard_keys_in_sorted_order(bench: Bench) -> None:
    properties = _greeted(bench).server_properties
    for key in ("cluster_name", "copyright", "information", "platform", "product", "version"):
        assert isinstance(properties[key], str), key
    assert isinstance(properties["capabilities"], dict)
    assert list(properties) == sorted(properties)


def test_product_and_version_identify_as_rabbitmq(bench: Bench) -> None:
    properties = _greeted(bench).server_properties
    assert properties["product"] == "RabbitMQ"
    version = str(properties["version"])
    assert [int(part) for part in version.split(".")] >= [3, 3]


def test_server_capabilities_match_rabbitmq(bench: Bench) -> None:
    capabilities = _greeted(bench).server_properties["capabilities"]
    # RabbitMQ has this one since 4.3.7.
    assert capabilities.pop("accept_consumer_cancel_ok", bench.broker.is_reference)
    # Only amqbroker has these.
    assert capabilities.pop("link_ids", bench.broker.is_reference)
    assert capabilities.pop("ordered_links", bench.broker.is_reference)
    assert capabilities == {
        "publisher_confirms": True,
        "exchange_exchange_bindings": True,
        "basic.nack": True,
        "consumer_cancel_notify": True,
        "connection.blocked": True,
        "consumer_priorities": True,
        "authentication_failure_close": True,
        "per_consumer_qos": True,
        "direct_reply_to": True,
    }


def test_connection_name_is_accepted(bench: Bench) -> None:
    peer = _greeted(bench)
    peer.log_in(properties={"connection_name": "a name of my own"})
    peer.tune_ok()
    peer.open()
    assert peer.is_alive()


@pytest.mark.parametrize("response", ["guest\0guest", "other\0guest\0guest", "", "\0guest"])
def test_malformed_plain_response_ends_the_connection(bench: Bench, response: str) -> None:
    peer = _greeted(bench)
    peer.start_ok("PLAIN", response, capabilities={})
    bench.let_handshake_fail()
    peer.expect_dropped(10.0)


def test_amqplain_login_succeeds(bench: Bench) -> None:
    peer = _greeted(bench)
    response = wire.pairs({"LOGIN": wire.text("guest"), "PASSWORD": wire.text("guest")})
    peer.start_ok("AMQPLAIN", response.decode())
    peer.tune_ok()
    peer.open()
    assert peer.is_alive()


def test_amqplain_with_a_wrong_password_is_refused(bench: Bench) -> None:
    peer = _greeted(bench)
    response = wire.pairs({"LOGIN": wire.text("guest"), "PASSWORD": wire.text("wrong")})
    peer.start_ok("AMQPLAIN", response.decode())
    peer.expect_connection_close(403, REFUSED.format("AMQPLAIN"))


def test_login_goes_straight_to_tune(bench: Bench) -> None:
    peer = _greeted(bench)
    peer.log_in()
    peer.expect(Connection.Tune)


def test_unknown_mechanism_is_dropped_silently(bench: Bench) -> None:
    peer = _greeted(bench)
    peer.start_ok("CARRIER-PIGEON", "coo")
    bench.let_handshake_fail()
    peer.expect_dropped(10.0)


@pytest.mark.parametrize(("user", "password"), [("guest", "wrong"), ("nobody", "guest")])
def test_failed_login_is_reported_to_capable_clients(
    bench: Bench, user: str, password: str
) -> None:
    peer = _greeted(bench)
    peer.log_in(user, password)
    close = peer.expect_connection_close(403, REFUSED.format("PLAIN"))
    assert (close.class_id, close.method_id) == (0, 0)


def test_failed_login_is_silent_without_capability(bench: Bench) -> None:
    peer = _greeted(bench)
    peer.log_in("guest", "wrong", capabilities={})
    bench.let_handshake_fail()
    peer.expect_dropped(10.0)


def test_tune_proposes_rabbitmqs_default_limits(bench: Bench) -> None:
    peer = bench.connect()
    assert peer.tune is not None
    assert (peer.tune.channel_max, peer.tune.frame_max, peer.tune.heartbeat) == (2047, 131072, 60)


@differs_on_reference("RabbitMQ logs this text, and drops the connection in silence")
@pytest.mark.parametrize(
    ("channel_max", "frame_max", "text"),
    [
        (
            0,
            131072,
            "negotiated channel_max = 0 (no limit) is higher than the maximum allowed value (2047)",
        ),
        (
            2048,
            131072,
            "negotiated channel_max = 2048 is higher than the maximum allowed value (2047)",
        ),
        (
            2047,
            0,
            "negotiated frame_max = 0 is higher than the maximum allowed value (131072)",
        ),
        (
            2047,
            131073,
            "negotiated frame_max = 131073 is higher than the maximum allowed value (131072)",
        ),
        (
            2047,
            4095,
            "negotiated frame_max = 4095 is lower than the minimum allowed value (4096)",
        ),
    ],
)
def test_tune_ok_out_of_range_closes_the_connection(
    bench: Bench, channel_max: int, frame_max: int, text: str
) -> None:
    peer = _greeted(bench)
    peer.log_in()
    peer.tune_ok(channel_max=channel_max, frame_max=frame_max)
    peer.expect_connection_close(530, f"NOT_ALLOWED - {text}", method=Connection.Tune)


def test_bodies_are_split_at_the_smallest_frame_max(bench: Bench) -> None:
    ch = bench.connect(frame_max=4096).open_channel()
    queue = bench.name()
    ch.declare_queue(queue)
    ch.fill(queue)
    data = bytes(range(256)) * 40
    ch.publish(data, key=queue, frame_size=4088)
    ch.wait_ready(queue, 1)
    message = ch.must_get(queue)
    assert message.body == data
    assert message.body_frames == 3
    assert ch.peer.largest_payload == 4088


def test_a_large_frame_before_tune_drops_the_connection(bench: Bench) -> None:
    peer = _greeted(bench)
    peer.log_in(properties={"padding": "x" * 5000})
    bench.let_handshake_fail()
    peer.expect_dropped(10.0)


def test_opening_a_missing_vhost_is_not_allowed(bench: Bench) -> None:
    peer = _greeted(bench)
    peer.log_in()
    peer.tune_ok()
    peer.send(0, Connection.Open(virtual_host="foo"))
    peer.expect_connection_close(530, "NOT_ALLOWED - vhost foo not found", method=Connection.Open)


def test_a_handshake_method_after_open_closes_the_connection(bench: Bench) -> None:
    peer = bench.connect()
    peer.send(0, Connection.TuneOk(2047, 131072, 0))
    peer.expect_connection_close(
        504,
        "CHANNEL_ERROR - unexpected method in connection state running",
        method=Connection.TuneOk,
    )


def test_wrong_method_in_the_handshake_is_dropped_silently(bench: Bench) -> None:
    peer = _greeted(bench)
    peer.send(0, Connection.TuneOk(2047, 131072, 0))
    bench.let_handshake_fail()
    peer.expect_dropped(10.0)


def test_an_unfinished_handshake_times_out(memory_bench: Bench) -> None:
    silent, slow, quick = memory_bench.raw(), memory_bench.raw(), memory_bench.raw()
    slow.greet()
    slow.log_in()
    quick.handshake()
    memory_bench.advance(9.5)
    slow.tune_ok()
    assert not silent.transport.closed
    memory_bench.advance(1.0)
    silent.expect_dropped()
    slow.expect_dropped()
    assert quick.is_alive()


def test_capabilities_of_the_client_are_optional(bench: Bench) -> None:
    peer = _greeted(bench)
    peer.send(0, Connection.StartOk({}, "PLAIN", "\0guest\0guest", "en_US"))
    peer.tune_ok()
    peer.open()
    assert peer.is_alive()


def test_a_capability_must_be_true(bench: Bench) -> None:
    capabilities = dict(CAPABILITIES)
    capabilities["consumer_cancel_notify"] = False
    ch = bench.connect(capabilities=capabilities).open_channel()
    queue = bench.name()
    ch.declare_queue(queue)
    ch.consume(queue, "c")
    bench.channel().delete_queue(queue)
    ch.expect_nothing()


@pytest.mark.parametrize("interval", [0, 1, 600])
def test_any_heartbeat_is_accepted(bench: Bench, interval: int) -> None:
    assert bench.connect(heartbeat=interval).is_alive()


def test_zero_disables_heartbeats(memory_bench: Bench) -> None:
    peer = memory_bench.connect(heartbeat=0)
    memory_bench.advance(3600)
    assert not peer.waiting()
    assert peer.heartbeats == []
    assert peer.is_alive()


@pytest.mark.parametrize("secret", ["guest", "not the password", ""])
def test_update_secret_is_answered_with_ok(bench: Bench, secret: str) -> None:
    peer = bench.connect()
    peer.send(0, Connection.UpdateSecret(new_secret=secret, reason="renewed"))
    peer.expect(Connection.UpdateSecretOk)
    assert peer.is_alive()


def test_long_reply_texts_are_truncated(bench: Bench) -> None:
    ch = bench.channel()
    name = "n" * 250
    close = ch.fails(Queue.Declare(queue=name, passive=True), 404)
    whole = f"NOT_FOUND - no queue '{name}' in vhost '/'"
    assert close.reply_text == whole[:252] + "..."


def test_close_names_the_offending_method(bench: Bench) -> None:
    ch = bench.channel()
    missing = bench.name("missing")
    for question in (
        Queue.Declare(queue=missing, passive=True),
        Queue.Purge(queue=missing),
        Basic.Get(queue=missing),
        Basic.Ack(delivery_tag=9),
    ):
        ch.fails(question, 406 if isinstance(question, Basic.Ack) else 404)
