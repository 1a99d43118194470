"""The connection handshake, including RabbitMQ-compatible replies and error texts."""

import re

import pytest
from pamqp.common import FieldTable

from amqbroker.errors import COMMAND_INVALID, NOT_ALLOWED, ConnectionException
from amqbroker.wire import methods
from amqbroker.wire.handshake import (
    ACCEPTED,
    CAPABILITIES,
    MORE,
    PROTOCOL_HEADER,
    REFUSED,
    ClientHello,
    Handshake,
    Offer,
    check_header,
    login_refused,
    server_properties,
)


def make(channel_max: int = 2047, frame_max: int = 131072, heartbeat_s: int = 60) -> Handshake:
    properties = server_properties("RabbitMQ", "3.13.7", "a cluster", {})
    return Handshake(Offer(properties, ["PLAIN", "AMQPLAIN"], channel_max, frame_max, heartbeat_s))


def tuning(channel_max: int = 2047, frame_max: int = 131072) -> Handshake:
    """Return a handshake that is waiting for tune-ok."""
    handshake = make(channel_max, frame_max)
    handshake.receive_header(PROTOCOL_HEADER)
    handshake.start_ok_received(methods.ConnectionStartOk())
    handshake.authenticated()
    return handshake


def introduction(properties: FieldTable) -> ClientHello:
    return ClientHello(methods.ConnectionStartOk(client_properties=properties))


def test_the_encoded_connection_start_has_the_current_cluster_name() -> None:
    handshake = make()
    for name in ("old", "old", "new"):
        assert handshake.encoded_start(name) == methods.encode_method(0, handshake.start(name))


def test_a_complete_handshake_passes_through_every_state() -> None:
    handshake = make()
    assert handshake.state_name() == "pre_init"
    assert handshake.receive_header(PROTOCOL_HEADER).verdict == ACCEPTED
    assert handshake.state_name() == "starting"
    start = handshake.start("a cluster")
    assert (start.version_major, start.version_minor) == (0, 9)
    assert (start.mechanisms, start.locales) == ("PLAIN AMQPLAIN", "en_US")
    login = handshake.start_ok_received(
        methods.ConnectionStartOk(mechanism="AMQPLAIN", response="abc")
    )
    assert (login.mechanism, login.response) == ("AMQPLAIN", b"abc")
    tune = handshake.authenticated()
    assert (tune.channel_max, tune.frame_max, tune.heartbeat) == (2047, 131072, 60)
    limits = handshake.tune_ok_received(methods.ConnectionTuneOk(100, 8192, 600))
    assert (limits.channel_max, limits.frame_max, limits.heartbeat_s) == (100, 8192, 600)
    assert handshake.open_received(methods.ConnectionOpen(virtual_host="a" * 200)) == "a" * 200
    assert handshake.state_name() == "running"
    with pytest.raises(ConnectionException, match="unexpected method"):
        handshake.open_received(methods.ConnectionOpen())


def test_the_protocol_header_can_arrive_bytewise_with_trailing_data() -> None:
    handshake = make()
    for octet in PROTOCOL_HEADER[:-1]:
        assert handshake.receive_header(bytes([octet])).verdict == MORE
    verdict = handshake.receive_header(PROTOCOL_HEADER[-1:] + b"more")
    assert (verdict.verdict, verdict.rest) == (ACCEPTED, b"more")


def test_the_amqp_0_9_protocol_header_is_accepted() -> None:
    assert check_header(b"AMQP\x01\x01\x00\x09").verdict == ACCEPTED


@pytest.mark.parametrize(
    ("octets", "diagnosis"),
    [
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc", "TLS client hello"),
        (b"GET / HTTP/1.1\r\n", "HTTP request"),
        (b"OPTIONS * HTTP/1.1\r\n", "HTTP request"),
        (b"PRI * HTTP/2.0\r\n", "HTTP request"),
        (b"PROXY TCP4 1.2.3.4", "PROXY protocol"),
        (b"\r\n\r\n\x00\r\nQUIT\n", "PROXY protocol"),
        (b"AMQP\x00\x01\x00\x00", r"AMQP 1\.0 client \(AMQP 0 1 0 0\)"),
        (b"AMQP\x03\x01\x00\x00", r"AMQP 1\.0 client \(AMQP 3 1 0 0\)"),
        (b"AMQP\x01\x01\x08\x00", r"unsupported protocol version \(AMQP 1 1 8 0\)"),
        (b"AMQP\x00\x00\x09\x02", r"unsupported protocol version \(AMQP 0 0 9 2\)"),
        (b"MQTT\x00\x04\x02\x00", r"not AMQP, it began with b'MQTT"),
    ],
)
def test_a_foreign_protocol_is_diagnosed_and_answered_with_the_amqp_header(
    octets: bytes, diagnosis: str
) -> None:
    handshake = make()
    verdict = handshake.receive_header(octets)
    assert (verdict.verdict, verdict.reply) == (REFUSED, b"AMQP\x00\x00\x09\x01")
    assert re.search(diagnosis, verdict.diagnosis)


def test_server_properties_match_rabbitmq_in_names_and_order() -> None:
    properties = server_properties("RabbitMQ", "3.13.7", "a cluster", {})
    assert list(properties) == [
        "capabilities",
        "cluster_name",
        "copyright",
        "information",
        "platform",
        "product",
        "version",
    ]
    assert properties["capabilities"] == dict.fromkeys(CAPABILITIES, True)
    assert len(CAPABILITIES) == 12


def test_configured_server_properties_override_and_stay_sorted() -> None:
    properties = server_properties("p", "1.0", "c", {"product": "mine", "aaa": "b"})
    assert properties["product"] == "mine"
    assert list(properties) == sorted(properties)
    assert properties["aaa"] == "b"


def test_a_non_utf8_sasl_response_is_preserved() -> None:
    start_ok = methods.ConnectionStartOk(response="\x00u\x00\udcff\u00e9")
    read = methods.decode_method(methods.encode_method(0, start_ok)[7:-1])
    assert isinstance(read, methods.ConnectionStartOk)
    assert ClientHello(read).response == b"\x00u\x00\xff\xc3\xa9"


def test_client_properties_and_capabilities_are_parsed() -> None:
    found = introduction(
        {
            "capabilities": {
                "consumer_cancel_notify": True,
                "connection.blocked": True,
                "authentication_failure_close": True,
            },
            "connection_name": "c1",
            "product": "pika",
            "version": "1.3",
            "platform": "Python 3",
        }
    )
    assert (found.connection_name, found.product) == ("c1", "pika")
    assert (found.version, found.platform) == ("1.3", "Python 3")
    assert found.consumer_cancel_notify
    assert found.connection_blocked
    assert found.authentication_failure_close


@pytest.mark.parametrize(
    "properties",
    [
        {},
        {"capabilities": None, "connection_name": 5},
        {"capabilities": {"consumer_cancel_notify": 1, "connection.blocked": "true"}},
    ],
)
def test_missing_or_mistyped_client_properties_get_defaults(properties: FieldTable) -> None:
    found = introduction(properties)
    assert found.connection_name == ""
    assert not found.consumer_cancel_notify
    assert not found.connection_blocked
    assert not found.authentication_failure_close


def test_an_unknown_mechanism_is_refused_with_503() -> None:
    handshake = make()
    handshake.receive_header(PROTOCOL_HEADER)
    with pytest.raises(ConnectionException, match="unknown authentication mechanism 'X'") as caught:
        handshake.start_ok_received(methods.ConnectionStartOk(mechanism="X"))
    assert caught.value.code == COMMAND_INVALID
    assert (caught.value.class_id, caught.value.method_id) == (10, 11)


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
        (2047, 0, "negotiated frame_max = 0 is higher than the maximum allowed value (131072)"),
        (2047, 4095, "negotiated frame_max = 4095 is lower than the minimum allowed value (4096)"),
        (
            2047,
            131073,
            "negotiated frame_max = 131073 is higher than the maximum allowed value (131072)",
        ),
    ],
)
def test_tune_ok_values_outside_the_offer_are_refused_with_530(
    channel_max: int, frame_max: int, text: str
) -> None:
    with pytest.raises(ConnectionException) as caught:
        tuning().tune_ok_received(methods.ConnectionTuneOk(channel_max, frame_max, 0))
    assert caught.value.code == NOT_ALLOWED
    assert caught.value.reply_text == f"NOT_ALLOWED - {text}"
    assert (caught.value.class_id, caught.value.method_id) == (10, 30)


@pytest.mark.parametrize(("channel_max", "frame_max"), [(0, 0), (65535, 4096), (1, 2**32 - 1)])
def test_an_unlimited_offer_accepts_any_tune_ok_values(channel_max: int, frame_max: int) -> None:
    frame = methods.ConnectionTuneOk(channel_max, frame_max, 65535)
    limits = tuning(channel_max=0, frame_max=0).tune_ok_received(frame)
    assert (limits.channel_max, limits.frame_max) == (channel_max, frame_max)
    assert limits.heartbeat_s == 65535


def test_an_out_of_order_method_is_refused_with_504_and_the_state_name() -> None:
    handshake = make()
    handshake.receive_header(PROTOCOL_HEADER)
    with pytest.raises(ConnectionException) as caught:
        handshake.tune_ok_received(methods.ConnectionTuneOk())
    expected = "CHANNEL_ERROR - unexpected method in connection state starting"
    assert caught.value.reply_text == expected
    assert (caught.value.class_id, caught.value.method_id) == (10, 31)
    handshake.start_ok_received(methods.ConnectionStartOk())
    with pytest.raises(ConnectionException, match="state securing"):
        handshake.start_ok_received(methods.ConnectionStartOk())
    handshake.authenticated()
    with pytest.raises(ConnectionException, match="state tuning"):
        handshake.open_received(methods.ConnectionOpen())
    with pytest.raises(ConnectionException, match="state tuning"):
        handshake.tune_ok_received(methods.ChannelOpen())
    handshake.tune_ok_received(methods.ConnectionTuneOk(1, 4096, 0))
    with pytest.raises(ConnectionException, match="state opening"):
        handshake.tune_ok_received(methods.ConnectionTuneOk(1, 4096, 0))


def test_the_login_refusal_text_matches_rabbitmq() -> None:
    assert login_refused("PLAIN").reply_text == (
        "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. "
        "For details see the broker logfile."
    )
