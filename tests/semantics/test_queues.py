"""Queue declaration, deletion, purging and lifetime."""

import re

import pytest
from pamqp.commands import Basic, Queue
from pamqp.common import FieldTable, FieldValue

from tests.support import wire
from tests.support.peer import Channel

from .conftest import Bench
from .marks import differs_on_reference

LOCKED = (
    "RESOURCE_LOCKED - cannot obtain exclusive access to locked queue '{}' in vhost '/'. It could "
    "be originally declared on another connection or the exclusive property value does not match "
    "that of the original declaration."
)


def _mismatch(queue: str, what: str, received: str, current: str) -> str:
    return (
        f"PRECONDITION_FAILED - inequivalent arg '{what}' for queue '{queue}' in vhost '/': "
        f"received {received} but current is {current}"
    )


def test_an_empty_queue_name_is_generated_by_the_server(bench: Bench) -> None:
    ch = bench.channel()
    first = ch.declare_queue(exclusive=True).queue
    second = ch.declare_queue(exclusive=True).queue
    assert first != second
    for name in (first, second):
        assert name is not None
        assert re.fullmatch(r"amq\.gen-[A-Za-z0-9_-]{22}", name)


@differs_on_reference("RabbitMQ has x-name-prefix since 4.4")
@pytest.mark.parametrize(
    ("prefix", "used"),
    [("re\nplies", "replies"), ("p" * 64, "p" * 64), ("", "amq.gen"), (7, "amq.gen")],
)
def test_a_generated_name_has_the_requested_prefix(bench: Bench, prefix: object, used: str) -> None:
    ch = bench.channel()
    name = ch.declare_queue(exclusive=True, arguments={"x-name-prefix": prefix}).queue or ""
    assert re.fullmatch(re.escape(used) + "-[A-Za-z0-9_-]{22}", name)
    ch.publish(b"reply", key=name)
    assert ch.get_bodies(name) == [b"reply"]


@differs_on_reference("RabbitMQ has x-name-prefix since 4.4")
def test_a_prefix_must_be_short_and_unreserved_unless_the_queue_has_a_name(bench: Bench) -> None:
    ch, long = bench.channel(), "é" * 32 + "x"
    for prefix, code, text in (
        (long, 406, f"PRECONDITION_FAILED - Queue name prefix '{long}' exceeds the 64-byte limit"),
        ("amq.rabbitmq.reply-to.", 403, None),
    ):
        ch.fails(Queue.Declare(queue="", arguments={"x-name-prefix": prefix}), code, text)
    name = bench.name()
    assert ch.declare_queue(name, arguments={"x-name-prefix": long}).queue == name


def test_prefix_of_queue_names_is_reserved(ch: Channel) -> None:
    ch.fails(
        Queue.Declare(queue="amq.mine"),
        403,
        "ACCESS_REFUSED - queue name 'amq.mine' contains reserved prefix 'amq.*'",
    )


def test_even_a_server_named_queue_cannot_be_redeclared(bench: Bench) -> None:
    ch = bench.channel()
    name = ch.declare_queue(exclusive=True).queue or ""
    assert ch.declare_queue(name, passive=True).queue == name
    ch.fails(
        Queue.Declare(queue=name, exclusive=True),
        403,
        f"ACCESS_REFUSED - queue name '{name}' contains reserved prefix 'amq.*'",
    )


def test_declare_ok_counts_ready_messages_and_consumers(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ok = ch.declare_queue(queue)
    assert (ok.queue, ok.message_count, ok.consumer_count) == (queue, 0, 0)
    ch.fill(queue, b"1", b"2", b"3")
    ch.must_get(queue)
    ch.qos(1)
    ch.consume(queue)
    ch.expect_delivery()
    ok = ch.declare_queue(queue)
    assert (ok.message_count, ok.consumer_count) == (1, 1)


def test_exclusive_queues_match_with_either_durable_flag(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue, exclusive=True, durable=True)
    ch.declare_queue(queue, exclusive=True, durable=False)
    ch.declare_queue(queue, exclusive=True, durable=True)


def test_a_redeclaration_error_reports_only_the_first_difference(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue, durable=True, arguments={"x-expires": 60000})
    ch.fails(
        Queue.Declare(queue=queue, exclusive=True, auto_delete=True),
        405,
        LOCKED.format(queue),
    )
    ch.fails(
        Queue.Declare(queue=queue, auto_delete=True),
        406,
        _mismatch(queue, "durable", "'false'", "'true'"),
    )
    ch.fails(
        Queue.Declare(queue=queue, durable=True, auto_delete=True),
        406,
        _mismatch(queue, "auto_delete", "'true'", "'false'"),
    )
    arguments: FieldTable = {"x-max-length": 1, "x-message-ttl": 1}
    close = ch.fails(Queue.Declare(queue=queue, durable=True, arguments=arguments), 406)
    assert "inequivalent arg 'x-expires'" in close.reply_text
    arguments["x-expires"] = 60000
    close = ch.fails(Queue.Declare(queue=queue, durable=True, arguments=arguments), 406)
    assert "inequivalent arg 'x-message-ttl'" in close.reply_text


def test_redeclaring_another_connections_exclusive_queue_is_locked(bench: Bench) -> None:
    owner, ch = bench.channel(), bench.channel()
    queue = bench.name()
    owner.declare_queue(queue, exclusive=True)
    ch.fails(Queue.Declare(queue=queue, exclusive=True), 405, LOCKED.format(queue))
    ch.fails(Queue.Declare(queue=queue), 405, LOCKED.format(queue))


def test_redeclaring_with_another_exclusive_flag_is_locked(bench: Bench) -> None:
    ch = bench.channel()
    queue, exclusive = bench.name(), bench.name()
    ch.declare_queue(queue)
    ch.declare_queue(exclusive, exclusive=True)
    ch.fails(Queue.Declare(queue=queue, exclusive=True), 405, LOCKED.format(queue))
    ch.fails(Queue.Declare(queue=exclusive), 405, LOCKED.format(exclusive))


def test_other_connections_can_only_publish_to_exclusive_queue(bench: Bench) -> None:
    owner, ch = bench.channel(), bench.channel()
    queue = bench.name()
    owner.declare_queue(queue, exclusive=True)
    for question in (
        Queue.Declare(queue=queue, passive=True),
        Queue.Bind(queue=queue, exchange="amq.direct", routing_key="k"),
        Queue.Purge(queue=queue),
        Queue.Delete(queue=queue),
        Basic.Get(queue=queue),
        Basic.Consume(queue=queue),
    ):
        ch.fails(question, 405, LOCKED.format(queue))
    ch.confirm()
    ch.publish(b"m", key=queue)
    ch.expect_confirms(1)
    assert owner.must_get(queue).body == b"m"


def test_redeclaring_with_other_flags_fails(bench: Bench) -> None:
    ch = bench.channel()
    transient, auto_delete = bench.name(), bench.name()
    ch.declare_queue(transient)
    ch.declare_queue(auto_delete, auto_delete=True)
    ch.fails(
        Queue.Declare(queue=transient, durable=True),
        406,
        _mismatch(transient, "durable", "'true'", "'false'"),
    )
    ch.fails(
        Queue.Declare(queue=auto_delete),
        406,
        _mismatch(auto_delete, "auto_delete", "'false'", "'true'"),
    )


def test_redeclaring_with_an_added_or_missing_argument_fails(bench: Bench) -> None:
    ch = bench.channel()
    without, having = bench.name(), bench.name()
    ch.declare_queue(without)
    ch.peer.send_raw(wire.queue_declare(ch.number, without, {"x-message-ttl": wire.int32(10)}))
    ch.expect_channel_close(
        406,
        _mismatch(without, "x-message-ttl", "the value '10' of type 'signedint'", "none"),
        method=Queue.Declare,
    )
    ch.open()
    ch.peer.send_raw(wire.queue_declare(ch.number, having, {"x-message-ttl": wire.int32(10)}))
    ch.expect(Queue.DeclareOk)
    ch.fails(
        Queue.Declare(queue=having),
        406,
        _mismatch(having, "x-message-ttl", "none", "the value '10' of type 'signedint'"),
    )


@differs_on_reference("RabbitMQ names the width that the integer had on the wire")
def test_an_inequivalence_error_names_the_integer_type_by_the_value_not_its_encoding(
    bench: Bench,
) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue)
    ch.peer.send_raw(wire.queue_declare(ch.number, queue, {"x-message-ttl": wire.int64(10)}))
    ch.expect_channel_close(
        406, _mismatch(queue, "x-message-ttl", "the value '10' of type 'signedint'", "none")
    )


def test_redeclaring_with_other_argument_values_fails(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue, arguments={"x-message-ttl": 10, "x-dead-letter-exchange": "a"})
    ch.fails(
        Queue.Declare(queue=queue, arguments={"x-message-ttl": 20, "x-dead-letter-exchange": "a"}),
        406,
        _mismatch(queue, "x-message-ttl", "'20'", "'10'"),
    )
    ch.fails(
        Queue.Declare(queue=queue, arguments={"x-message-ttl": 10, "x-dead-letter-exchange": "b"}),
        406,
        _mismatch(queue, "x-dead-letter-exchange", "'b'", "'a'"),
    )


@pytest.mark.parametrize(
    ("key", "first", "second"),
    [
        ("x-message-ttl", 10, 10.0),
        ("x-max-length", 1, True),
        ("x-max-priority", 5, 5.0),
        ("x-single-active-consumer", True, 1),
    ],
)
def test_numeric_types_are_not_equivalent(
    bench: Bench, key: str, first: FieldValue, second: FieldValue
) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue, arguments={key: first})
    shown = [str(value).lower() for value in (second, first)]
    ch.fails(
        Queue.Declare(queue=queue, arguments={key: second}),
        406,
        _mismatch(queue, key, f"'{shown[0]}'", f"'{shown[1]}'"),
    )


def test_consumer_timeouts_are_not_compared(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    for timeout_ms in (60_000, 90_000):
        ch.declare_queue(queue, arguments={"x-consumer-timeout": timeout_ms})


def test_integer_width_is_ignored(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    for value in (wire.int8(100), wire.int32(100), wire.int64(100), wire.int8(100)):
        ch.peer.send_raw(wire.queue_declare(ch.number, queue, {"x-message-ttl": value}))
        ch.expect(Queue.DeclareOk)


def test_classic_queue_rejects_a_stream_argument(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.fails(
        Queue.Declare(queue=queue, arguments={"x-max-age": "1h"}),
        406,
        f"PRECONDITION_FAILED - invalid arg 'x-max-age' for queue '{queue}' in vhost "
        "'/' of queue type rabbit_classic_queue",
    )


def test_unknown_arguments_are_ignored(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue, arguments={"x-what-is-this": 1, "plain": "text"})
    ch.declare_queue(queue, arguments={"x-what-is-this": 2})
    ch.declare_queue(queue)


def test_classic_is_the_default_type(bench: Bench) -> None:
    ch = bench.channel()
    queue, classic = bench.name(), bench.name()
    ch.declare_queue(queue, durable=True)
    ch.declare_queue(queue, durable=True, arguments={"x-queue-type": "classic"})
    ch.declare_queue(classic, durable=True, arguments={"x-queue-type": "classic"})
    ch.declare_queue(classic, durable=True)
    close = ch.fails(
        Queue.Declare(queue=queue, durable=True, arguments={"x-queue-type": "quorum"}), 406
    )
    assert "inequivalent arg 'x-queue-type'" in close.reply_text


NO_DLX = "routing_key_but_no_dlx_defined"
BAD_ARGUMENTS: list[tuple[dict[str, wire.Typed], str, str]] = [
    ({"x-expires": wire.int32(0)}, "x-expires", "{value_zero,0}"),
    ({"x-expires": wire.int32(-1)}, "x-expires", "{value_negative,-1}"),
    (
        {"x-expires": wire.int64(315360000001)},
        "x-expires",
        "{value_too_large,315360000001}",
    ),
    ({"x-message-ttl": wire.int32(-1)}, "x-message-ttl", "{value_negative,-1}"),
    ({"x-max-length": wire.int32(-1)}, "x-max-length", "{value_negative,-1}"),
    ({"x-max-length-bytes": wire.int32(-5)}, "x-max-length-bytes", "{value_negative,-5}"),
    ({"x-max-priority": wire.int32(256)}, "x-max-priority", "{max_value_exceeded,256}"),
    ({"x-max-priority": wire.int32(-1)}, "x-max-priority", "{value_negative,-1}"),
    ({"x-overflow": wire.text("spill")}, "x-overflow", "invalid_overflow"),
    (
        {"x-queue-mode": wire.text("eager")},
        "x-queue-mode",
        "\"unsupported queue mode 'eager'\"",
    ),
    ({"x-queue-version": wire.int32(3)}, "x-queue-version", "\"unsupported queue version '3'\""),
    (
        # With several errors, the one that RabbitMQ checks first is reported.
        {"x-max-length": wire.int32(-1), "x-expires": wire.int32(0)},
        "x-expires",
        "{value_zero,0}",
    ),
    (
        {"x-dead-letter-routing-key": wire.text("k")},
        "x-dead-letter-routing-key",
        NO_DLX,
    ),
]


@pytest.mark.parametrize(("arguments", "name", "reason"), BAD_ARGUMENTS)
def test_invalid_argument_values_are_refused(
    bench: Bench, arguments: dict[str, wire.Typed], name: str, reason: str
) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.peer.send_raw(wire.queue_declare(ch.number, queue, arguments))
    ch.expect_channel_close(
        406,
        f"PRECONDITION_FAILED - invalid arg '{name}' for queue '{queue}' in vhost '/': {reason}",
        method=Queue.Declare,
    )


@pytest.mark.parametrize(
    "name", ["x-expires", "x-message-ttl", "x-max-length", "x-max-length-bytes", "x-max-priority"]
)
def test_a_string_for_an_integer_argument_is_refused(bench: Bench, name: str) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.fails(
        Queue.Declare(queue=queue, arguments={name: "10"}),
        406,
        f"PRECONDITION_FAILED - invalid arg '{name}' for queue '{queue}' in vhost '/': "
        '"expected integer, got longstr"',
    )


@pytest.mark.parametrize("name", ["x-dead-letter-routing-key", "x-overflow"])
def test_an_integer_for_a_string_argument_is_refused(bench: Bench, name: str) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.peer.send_raw(wire.queue_declare(ch.number, queue, {name: wire.int32(5)}))
    close = ch.expect_channel_close(406, method=Queue.Declare)
    start = f"PRECONDITION_FAILED - invalid arg '{name}' for queue '{queue}' in vhost '/': "
    assert close.reply_text.startswith(start), close.reply_text


@pytest.mark.parametrize(
    "arguments",
    [
        {"x-expires": 60000},
        {"x-expires": 315360000000},
        {"x-message-ttl": 0},
        {"x-max-length": 0},
        {"x-max-length-bytes": 0},
        {"x-max-priority": 0},
        {"x-max-priority": 255},
        {"x-overflow": "drop-head"},
        {"x-overflow": "reject-publish"},
        {"x-overflow": "reject-publish-dlx"},
        {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "k"},
    ],
)
def test_boundary_values_are_accepted(bench: Bench, arguments: dict[str, str | int]) -> None:
    ch = bench.channel()
    ch.declare_queue(bench.name(), arguments=dict(arguments))


def test_dead_letter_exchange_must_be_a_string(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    arguments = {"x-dead-letter-exchange": wire.int32(5)}
    ch.peer.send_raw(wire.queue_declare(ch.number, queue, arguments))
    ch.expect_channel_close(
        406,
        "PRECONDITION_FAILED - invalid type 'signedint' for arg 'x-dead-letter-exchange' in "
        f"queue '{queue}' in vhost '/'",
        method=Queue.Declare,
    )


def test_dead_letter_exchange_may_be_missing_or_the_default(bench: Bench) -> None:
    ch = bench.channel()
    ch.declare_queue(bench.name(), arguments={"x-dead-letter-exchange": bench.name("nox")})
    ch.declare_queue(bench.name(), arguments={"x-dead-letter-exchange": ""})


@pytest.mark.parametrize("mode", ["lazy", "default"])
def test_queue_mode_is_accepted(bench: Bench, mode: str) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue, durable=True, arguments={"x-queue-mode": mode})
    ch.fill(queue, b"m")
    assert ch.get_bodies(queue) == [b"m"]


def test_passive_declare_checks_existence_only(bench: Bench) -> None:
    ch = bench.channel()
    queue, missing = bench.name(), bench.name("missing")
    ch.declare_queue(queue, durable=True)
    ch.fill(queue, b"m")
    ok = ch.declare_queue(
        queue,
        passive=True,
        auto_delete=True,
        exclusive=False,
        arguments={"x-message-ttl": "nonsense"},
    )
    assert (ok.queue, ok.message_count, ok.consumer_count) == (queue, 1, 0)
    ch.fails(
        Queue.Declare(queue=missing, passive=True),
        404,
        f"NOT_FOUND - no queue '{missing}' in vhost '/'",
    )


def test_delete_if_unused_fails_while_the_queue_has_consumers(bench: Bench) -> None:
    ch, consumer = bench.channel(), bench.channel()
    queue = bench.name()
    ch.declare_queue(queue)
    consumer.consume(queue, "c")
    ch.fails(
        Queue.Delete(queue=queue, if_unused=True),
        406,
        f"PRECONDITION_FAILED - queue '{queue}' in vhost '/' in use",
    )
    consumer.cancel("c")
    ch.call(Queue.Delete(queue=queue, if_unused=True), Queue.DeleteOk)


def test_delete_if_empty_fails_while_the_queue_has_messages(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue)
    ch.fill(queue, b"1", b"2")
    not_empty = f"PRECONDITION_FAILED - queue '{queue}' in vhost '/' not empty"
    ch.fails(Queue.Delete(queue=queue, if_empty=True), 406, not_empty)
    consumer = bench.channel()
    consumer.qos(1)
    consumer.consume(queue)
    consumer.expect_delivery(b"1")
    ch.fails(Queue.Delete(queue=queue, if_empty=True, if_unused=True), 406, not_empty)


def test_if_empty_ignores_the_channels_own_unacked_messages(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue)
    ch.fill(queue, b"m")
    ch.must_get(queue)
    ok = ch.call(Queue.Delete(queue=queue, if_empty=True, if_unused=True), Queue.DeleteOk)
    assert ok.message_count == 0


def test_deleting_a_missing_queue_succeeds(bench: Bench) -> None:
    ch = bench.channel()
    assert ch.delete_queue(bench.name("missing")) == 0
    ok = ch.call(
        Queue.Delete(queue=bench.name("missing"), if_empty=True, if_unused=True), Queue.DeleteOk
    )
    assert ok.message_count == 0


def test_delete_counts_ready_messages(bench: Bench) -> None:
    ch = bench.channel()
    queue, dead = bench.name(), bench.name("dead")
    ch.declare_queue(dead)
    ch.declare_queue(
        queue, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}
    )
    ch.fill(queue, b"1", b"2", b"3")
    ch.must_get(queue)
    assert ch.delete_queue(queue) == 2
    ch.wait_ready(dead, 0)


def test_purge_takes_ready_messages_only(bench: Bench) -> None:
    ch = bench.channel()
    queue, dead, missing = bench.name(), bench.name("dead"), bench.name("missing")
    ch.declare_queue(dead)
    ch.declare_queue(
        queue, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}
    )
    ch.fill(queue, b"1", b"2", b"3")
    kept = ch.must_get(queue)
    assert ch.purge(queue) == 2
    assert ch.purge(queue) == 0
    ch.nack(kept.tag)
    ch.wait_ready(queue, 1)
    assert ch.get_bodies(queue) == [b"1"]
    ch.wait_ready(dead, 0)
    ch.fails(Queue.Purge(queue=missing), 404, f"NOT_FOUND - no queue '{missing}' in vhost '/'")


def test_auto_delete_after_last_consumer(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue, auto_delete=True)
    ch.fill(queue, b"1", b"2")
    assert ch.must_get(queue, no_ack=True).body == b"1"
    assert ch.queue_exists(queue)
    ch.consume(queue, "a")
    ch.expect_delivery(b"2")
    ch.consume(queue, "b")
    ch.cancel("a")
    assert ch.queue_exists(queue)
    ch.cancel("b")
    ch.wait_gone(ch.queue_exists, queue)


def test_auto_delete_on_channel_close(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue, auto_delete=True)
    ch.consume(queue)
    ch.close()
    assert not ch.peer.open_channel().queue_exists(queue)


def test_auto_delete_on_connection_loss(bench: Bench) -> None:
    watcher, ch = bench.channel(), bench.channel()
    queue = bench.name()
    ch.declare_queue(queue, auto_delete=True)
    ch.consume(queue)
    ch.peer.drop()
    watcher.wait_gone(watcher.queue_exists, queue)


def test_auto_delete_needs_a_first_consumer(bench: Bench) -> None:
    watcher, ch = bench.channel(), bench.channel()
    queue = bench.name()
    ch.declare_queue(queue, auto_delete=True)
    ch.fill(queue, b"m")
    ch.must_get(queue)
    ch.peer.close()
    watcher.wait_ready(queue, 1)


def test_exclusive_queue_is_scoped_to_its_connection(
    bench: Bench,
) -> None:
    peer, watcher = bench.connect(), bench.channel()
    one, two = peer.open_channel(), peer.open_channel()
    queue = bench.name()
    one.declare_queue(queue, exclusive=True)
    two.fill(queue, b"m")
    two.declare_queue(queue, exclusive=True)
    one.close()
    assert two.must_get(queue).body == b"m"
    peer.close()
    assert not watcher.queue_exists(queue)


def test_connection_loss_deletes_exclusive_queue(bench: Bench) -> None:
    owner = bench.channel()
    queue = bench.name()
    owner.declare_queue(queue, exclusive=True)
    owner.bind(queue, "amq.fanout")
    owner.peer.drop()
    if not bench.in_memory:
        return  # an early check would get 405, so this needs the simulated clock
    assert not bench.channel().queue_exists(queue)


def test_a_queue_expires_once_unused_for_x_expires(memory_bench: Bench) -> None:
    ch = memory_bench.channel()
    ch.declare_queue("q", arguments={"x-expires": 10000})
    memory_bench.advance(9)
    ch.fill("q", b"m")
    memory_bench.advance(0.5)
    ch.publish(b"m", key="q")
    memory_bench.advance(9.4)
    assert ch.declare_queue("q", passive=True).message_count == 2
    memory_bench.advance(9.9)
    assert ch.must_get("q").body == b"m"
    memory_bench.advance(9.9)
    ch.declare_queue("q", arguments={"x-expires": 10000})
    memory_bench.advance(10.1)
    assert not ch.queue_exists("q")


def test_publishing_does_not_prevent_queue_expiry(memory_bench: Bench) -> None:
    ch = memory_bench.channel()
    ch.declare_queue("q", arguments={"x-expires": 10000})
    memory_bench.advance(6)
    ch.publish(b"m", key="q")
    memory_bench.advance(6)
    assert not ch.queue_exists("q")


def test_a_consumer_prevents_queue_expiry(memory_bench: Bench) -> None:
    ch = memory_bench.channel()
    ch.declare_queue("q", arguments={"x-expires": 10000})
    tag = ch.consume("q")
    memory_bench.advance(30)
    ch.cancel(tag)
    memory_bench.advance(9)
    assert ch.queue_exists("q")
    memory_bench.advance(11)
    assert not ch.queue_exists("q")


@pytest.mark.parametrize("auto_delete", [False, True])
def test_transient_queues_may_be_shared(bench: Bench, auto_delete: bool) -> None:
    ch, other = bench.channel(), bench.channel()
    queue = bench.name()
    ch.declare_queue(queue, auto_delete=auto_delete)
    other.declare_queue(queue, auto_delete=auto_delete)
    other.fill(queue, b"m")
    ch.consume(queue)
    ch.expect_delivery(b"m")
