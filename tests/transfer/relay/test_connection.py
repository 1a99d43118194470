"""A server that sends garbage or nothing fails the connection with a reason."""

import pytest

from amqbroker.transfer.relay.connection import LinkConnection
from amqbroker.transfer.relay.scripts import check_queue, ensure_queue
from amqbroker.transfer.relay.uris import parse_uri
from amqbroker.transfer.relay.window import Window
from amqbroker.wire import methods as m
from amqbroker.wire.methods import encode_method

START = encode_method(0, m.ConnectionStart(0, 9, {}, "PLAIN", "en_US"))
TUNE = encode_method(0, m.ConnectionTune(0, 0, 0))
OPENED = START + TUNE + encode_method(0, m.ConnectionOpenOk())
DELIVER = encode_method(2, m.BasicDeliver("t", 1, False, "", "k"))
EMPTY_CONTENT = b"\x02\0\x02\0\0\0\x0e\0\x3c" + bytes(12) + b"\xce"


def connection_that_received(data, options=""):
    uri = parse_uri("amqp://ann:s3cret@far" + options)
    connection = LinkConnection(uri, "test", Window(), False, 100, [], lambda: None)
    connection.on_connected()
    connection.on_data(data)
    return connection


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "it does not speak AMQP 0-9-1"),
        (b"AMQP\x03\x01\x00\x00", "it does not speak AMQP 0-9-1"),
        (TUNE, "it sent an unexpected connection.tune"),
        (START.replace(b"PLAIN", b"MAGIC"), "it does not offer the login mechanism PLAIN"),
        (START + encode_method(0, m.ConnectionTune(1, 0, 0)), "it allows only 1 channels"),
        (OPENED + encode_method(0, m.ConnectionClose(320, "bad\nline", 0, 0)), "bad?line"),
        (OPENED + b"\x01\0\0\xff\xff\xff\xff", "frame_too_large"),
        (OPENED + encode_method(2, m.BasicAck(1)), "it confirmed a message that was not sent"),
        (OPENED + encode_method(2, m.BasicNack(1)), "it rejected a message that was not sent"),
        (OPENED + DELIVER + EMPTY_CONTENT, "it sent a message or method that was not requested"),
        (OPENED + b"\x01\0\x02\0\0\0\x04\0\x3c\0\x3c\xce", "basic.deliver is truncated"),
        (OPENED + encode_method(7, m.BasicPublish()), "it sent an unexpected basic.publish"),
        (OPENED + encode_method(1, m.QueueBindOk()), "it sent an unexpected queue.bind-ok"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_garbage_fails_the_connection(data, reason):
    connection = connection_that_received(data)
    assert connection.is_closed
    assert reason in connection.error


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "it did not send connection.start within 30 s"),
        (START[:-1], "it did not send connection.start within 30 s"),
        (START + TUNE, "it did not send connection.open-ok within 30 s"),
        (OPENED, "it did not reply to queue.declare within 30 s"),
    ],
)
def test_an_unresponsive_server_times_out(data, reason):
    connection = connection_that_received(data, "?heartbeat=0")
    if connection.is_idle:
        connection.run(check_queue("q"))
    connection.tick(30)
    assert not connection.is_closed
    connection.tick(1)
    assert connection.error == reason


def test_a_name_that_is_too_long_fails_the_connection():
    connection = connection_that_received(OPENED)
    connection.run(check_queue("q" * 256))
    assert "queue.declare cannot be encoded" in connection.error


@pytest.mark.parametrize(("code", "reason"), [(403, "Login was refused"), (502, "with code 502")])
def test_a_refused_login_does_not_quote_the_server(code, reason):
    refusal = encode_method(0, m.ConnectionClose(code, "invalid response ann s3cret", 0, 0))
    error = connection_that_received(START + refusal).error
    assert reason in error
    assert "s3cret" not in error


def test_a_close_reason_after_login_is_reported_unchanged():
    text = "access to queue 's3cret' refused"
    closed = encode_method(0, m.ConnectionClose(530, text, 0, 0))
    assert connection_that_received(OPENED + closed).error == text


@pytest.mark.parametrize(
    ("version", "name", "is_missing"),
    [("3.13.7", "注文", True), ("3.13.7", "aufträge", False), ("4.2.5", "注文", False)],
)
def test_rabbitmq_3_reports_some_missing_queues_as_an_internal_error(version, name, is_missing):
    start = m.ConnectionStart(0, 9, {"product": "RabbitMQ", "version": version}, "PLAIN", "en_US")
    opened = OPENED.replace(START, encode_method(0, start))
    first, second = connection_that_received(opened), connection_that_received(opened)
    first.run(ensure_queue(name, {}))
    first.on_data(encode_method(0, m.ConnectionClose(541, "INTERNAL_ERROR", 0, 0)))
    assert (first.has_found_missing, first.error == "") == (is_missing, is_missing)
    second.missing = first.missing
    second.run(ensure_queue(name, {}))
    expected = m.QueueDeclare(queue=name, passive=not is_missing, durable=is_missing)
    assert b"".join(second.take_output()).endswith(encode_method(1, expected))
