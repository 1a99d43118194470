"""Streams, as clients see them.

Most scenarios expect the same of amqbroker and RabbitMQ. The others have a mark that says how
RabbitMQ differs.
"""

from datetime import UTC, datetime, timedelta

import pytest
from pamqp.commands import Basic, Confirm, Queue, Tx

from amqbroker.management import policies
from amqbroker.management.errors import ManagementError
from tests.support.transports import WALL_AT_ZERO

from .conftest import Bench
from .marks import differs_on_reference

OFFSET = "x-stream-offset"
FILTER = "x-stream-filter"
UNFILTERED = "x-stream-match-unfiltered"
VALUE = "x-stream-filter-value"
BILLING = {"x-stream-consumer-name": "billing"}
# RabbitMQ removes only whole segments.
SMALL_SEGMENTS = {"x-stream-max-segment-size-bytes": 20_000}
NO_NAMES = "RabbitMQ remembers no offsets for AMQP 0-9-1 consumers"


class Reader:
    """A consumer that acknowledges nothing by itself, and remembers all its deliveries."""

    def __init__(self, ch, queue, arguments, prefetch, **options):
        self.ch = ch
        self.messages = []
        ch.qos(prefetch)
        self.tag = ch.consume(queue, arguments=arguments, **options)

    def receive(self, count):
        """Assert that exactly `count` messages have arrived in total, and return them."""
        while len(self.messages) < count:
            self.messages.append(self.ch.expect_delivery())
        self.ch.expect_nothing()
        return self.messages

    def expect(self, numbers):
        """Assert that the messages with these numbers have arrived so far, and no others."""
        numbers = list(numbers)
        assert [int(message.body) for message in self.receive(len(numbers))] == numbers
        return self

    def offsets(self):
        return [message.headers[OFFSET] for message in self.messages]


class Stream:
    """A stream's name, and a channel that publishes numbered messages to it."""

    def __init__(self, bench):
        self.bench = bench
        self.name = bench.name()
        self.resource = f"queue '{self.name}' in vhost '/'"
        self.ch = bench.channel()
        self._publisher = bench.channel()
        self._publisher.call(Confirm.Select(), Confirm.SelectOk)
        self._count = 0

    def declaration(self, arguments=None, **flags):
        arguments = {"x-queue-type": "stream", **(arguments or {})}
        return Queue.Declare(queue=self.name, arguments=arguments, **{"durable": True, **flags})

    def declare(self, arguments=None):
        return self.ch.call(self.declaration(arguments), Queue.DeclareOk)

    def publish(self, count=1, size=0, ch=None, **properties):
        """Publish `count` messages, continuing the stream's numbering from 0.

        Unless a channel `ch` is given, wait for each confirm.
        """
        for _ in range(count):
            body = str(self._count).ljust(size).encode()
            self._count += 1
            publisher = ch or self._publisher
            publisher.publish(body, key=self.name, properties=Basic.Properties(**properties))
            if ch is None:
                publisher.expect(Basic.Ack)

    def fill(self, count, arguments=None, size=0):
        self.declare(arguments)
        self.publish(count, size)

    def fill_with_filter_values(self, *values):
        self.declare()
        for value in values:
            self.publish(headers=None if value is None else {VALUE: value})

    def read(self, offset="first", arguments=None, prefetch=100, **options):
        start = {} if offset is None else {OFFSET: offset}
        arguments = start | (arguments or {})
        return Reader(self.bench.channel(), self.name, arguments, prefetch, **options)

    def oldest(self):
        """Return the number of the oldest message."""
        return int(self.read(prefetch=1).receive(1)[0].body)

    def set_policy(self, definition, apply_to="streams", setter=policies.set_policy):
        if not self.bench.in_memory:
            pytest.skip("needs access to the broker's policies")
        setter(self.bench.administered, "/", "p", f"^{self.name}$", definition, 0, apply_to)
        self.bench.advance(0.1)

    def now(self):
        if self.bench.in_memory:
            return datetime.fromtimestamp(WALL_AT_ZERO + self.bench.broker.now, UTC)
        return datetime.now(UTC)


@pytest.fixture
def stream(bench):
    return Stream(bench)


def refused(ch, method, code, text=""):
    """Assert that a method closes the channel, or the connection if `code` is 500 or above."""
    if code < 500:
        close = ch.fails(method, code)
    else:
        ch.send(method)
        close = ch.peer.expect_connection_close(code)
    assert text in close.reply_text


# Declaring.


def test_a_stream_can_be_declared_twice_with_all_its_arguments(stream):
    arguments = {
        "x-max-age": "7D",
        "x-max-length-bytes": 20_000_000_000,
        "x-stream-max-segment-size-bytes": 3_000_000_000,
        "x-stream-filter-size-bytes": 32,
        "x-initial-cluster-size": 9,
        "x-queue-leader-locator": "balanced",
        "x-unknown": 1,
    }
    for _ in range(2):
        reply = stream.declare(arguments)
        assert (reply.queue, reply.message_count, reply.consumer_count) == (stream.name, 0, 0)


@pytest.mark.parametrize(
    ("flags", "word"),
    [
        ({"durable": False}, "non-durable"),
        ({"exclusive": True}, "exclusive-owner"),
        ({"auto_delete": True}, "auto-delete"),
    ],
)
def test_a_stream_is_durable_and_shared(stream, flags, word):
    text = f"invalid property '{word}' for {stream.resource}"
    refused(stream.ch, stream.declaration(**flags), 406, text)


def test_a_stream_needs_a_name(ch):
    ch.fails(Queue.Declare(durable=True, arguments={"x-queue-type": "stream"}), 406)


def test_a_stream_refuses_the_arguments_of_other_queues(stream):
    for key, value in (
        ("x-dead-letter-exchange", "amq.fanout"),
        ("x-delivery-limit", 1),
        ("x-expires", 1000),
        ("x-max-length", 1),
        ("x-max-priority", 2),
        ("x-message-ttl", 1),
        ("x-overflow", "drop-head"),
        ("x-single-active-consumer", True),
    ):
        text = f"invalid arg '{key}' for {stream.resource} of queue type rabbit_stream_queue"
        refused(stream.ch, stream.declaration({key: value}), 406, text)


def test_a_stream_refuses_invalid_values(stream):
    for key, value, reason in (
        ("x-initial-cluster-size", 0, "{value_zero,0}"),
        ("x-max-age", "0s", "invalid_max_age"),
        ("x-max-age", "10", "invalid_max_age"),
        ("x-max-age", "1h30m", "invalid_max_age"),
        ("x-max-age", "7d", "invalid_max_age"),
        ("x-max-age", 10, "{unacceptable_type,"),
        ("x-max-length-bytes", -1, "{value_negative,-1}"),
        ("x-queue-leader-locator", "near", "invalid_queue_locator_arg"),
        ("x-stream-max-segment-size-bytes", -1, "{value_negative,-1}"),
    ):
        text = f"invalid arg '{key}' for {stream.resource}: {reason}"
        refused(stream.ch, stream.declaration({key: value}), 406, text)


def test_filter_and_segment_sizes_have_limits(stream):
    for key, value, text in (
        ("x-stream-filter-size-bytes", 15, "Invalid value for"),
        ("x-stream-filter-size-bytes", 256, "Invalid value for"),
        ("x-stream-max-segment-size-bytes", 3_000_000_001, "Exceeded max value for"),
    ):
        refused(stream.ch, stream.declaration({key: value}), 406, text)


def test_a_redeclaration_must_have_the_same_x_max_age(stream):
    stream.declare({"x-max-age": "1h"})
    text = f"inequivalent arg 'x-max-age' for {stream.resource}: received '61m' but current is '1h'"
    refused(stream.ch, stream.declaration({"x-max-age": "61m"}), 406, text)


@differs_on_reference("RabbitMQ compares the text before 4.3.6")
def test_a_redeclaration_may_give_x_max_age_in_another_unit(stream):
    stream.declare({"x-max-age": "1D"})
    stream.declare({"x-max-age": "24h"})
    text = "received '1M' but current is '1D'"
    refused(stream.ch, stream.declaration({"x-max-age": "1M"}), 406, text)


def test_redeclaration_ignores_the_filter_size(stream):
    stream.declare({"x-stream-filter-size-bytes": 16})
    stream.declare({"x-stream-filter-size-bytes": 32})


def test_a_stream_cannot_be_declared_as_another_type(stream):
    stream.declare()
    classic = stream.declaration({"x-queue-type": "classic"})
    refused(stream.ch, classic, 406, "inequivalent arg 'x-queue-type'")


def test_a_recreated_stream_is_empty_and_starts_at_offset_0(stream):
    stream.fill(3)
    stream.ch.delete_queue(stream.name)
    stream.fill(1)
    assert stream.read().expect([3]).offsets() == [0]


def test_deleting_a_stream_cancels_its_consumers(stream):
    stream.declare()
    reader = stream.read()
    stream.ch.delete_queue(stream.name)
    assert reader.ch.expect(Basic.Cancel).consumer_tag == reader.tag


@differs_on_reference("RabbitMQ ignores the conditions, and deletes the stream")
@pytest.mark.parametrize("condition", ["if_empty", "if_unused"])
def test_if_empty_and_if_unused_apply_to_a_stream(stream, condition):
    stream.fill(1)
    stream.read().expect([0])
    stream.ch.fails(Queue.Delete(queue=stream.name, **{condition: True}), 406)


# Methods that streams refuse.


@pytest.mark.parametrize(
    ("method", "name"), [(Basic.Get, "basic.get"), (Queue.Purge, "queue.purge")]
)
def test_a_stream_refuses_get_and_purge(stream, method, name):
    stream.fill(1)
    text = f"{name} not supported by stream queues {stream.resource}"
    refused(stream.ch, method(queue=stream.name), 540, text)


@pytest.mark.parametrize("no_ack", [False, True])
def test_a_stream_consumer_needs_a_prefetch_count(stream, no_ack):
    stream.declare()
    consume = Basic.Consume(queue=stream.name, no_ack=no_ack)
    refused(stream.ch, consume, 406, "consumer prefetch count is not set for")


def test_a_stream_consumer_must_acknowledge(stream):
    stream.declare()
    stream.ch.qos(1)
    consume = Basic.Consume(queue=stream.name, no_ack=True)
    refused(stream.ch, consume, 540, "automatic acknowledgement not supported by stream")


def test_a_stream_refuses_a_prefetch_limit_for_the_whole_channel(stream):
    stream.declare()
    stream.ch.qos(5)
    stream.ch.qos(5, global_=True)
    refused(stream.ch, Basic.Consume(queue=stream.name), 540)


def test_stream_consumers_have_no_priority(stream):
    stream.declare()
    stream.ch.qos(1)
    consume = Basic.Consume(queue=stream.name, arguments={"x-priority": 1})
    text = f"invalid arg 'x-priority' for {stream.resource} of queue type"
    refused(stream.ch, consume, 406, text)


@pytest.mark.parametrize("offset", ["3", "0s", "7d"])
def test_an_invalid_offset_string_is_refused(stream, offset):
    stream.declare()
    stream.ch.qos(1)
    consume = Basic.Consume(queue=stream.name, arguments={OFFSET: offset})
    refused(stream.ch, consume, 406, f"invalid arg '{OFFSET}' for {stream.resource}")


@differs_on_reference("RabbitMQ fails with an internal error")
def test_invalid_stream_consumer_arguments_close_only_the_channel(stream):
    stream.fill(1)
    for key, value in (
        (OFFSET, "oldest"),
        (OFFSET, True),
        (OFFSET, [1]),
        (FILTER, []),
        (FILTER, ["red", 1]),
        (UNFILTERED, "yes"),
        ("x-stream-consumer-name", ""),
        ("x-stream-consumer-name", "n" * 256),
    ):
        stream.ch.qos(1)
        consume = Basic.Consume(queue=stream.name, arguments={key: value})
        refused(stream.ch, consume, 406, f"invalid arg '{key}' for {stream.resource}: expected")


@differs_on_reference("RabbitMQ always counts 0 consumers, and ignores the exclusive flag")
def test_stream_consumers_are_counted_and_can_be_exclusive(stream):
    stream.fill(2)
    stream.read(exclusive=True)
    reply = stream.declare()
    assert (reply.message_count, reply.consumer_count) == (2, 1)
    stream.ch.qos(1)
    refused(stream.ch, Basic.Consume(queue=stream.name), 403, "in exclusive use")


# Offsets.


def test_offsets_count_from_0_and_reading_removes_nothing(stream):
    stream.fill(5)
    for _ in range(2):
        reader = stream.read("first").expect(range(5))
        assert reader.offsets() == [0, 1, 2, 3, 4]
        assert not any(message.redelivered for message in reader.messages)
        reader.ch.ack(5, multiple=True)


@pytest.mark.parametrize(
    ("offset", "first"),
    [(None, 5), ("next", 5), ("last", 4), (0, 0), (3, 3), (5, 5), (6, 6), (-2, 0), ("1h", 0)],
)
def test_the_offset_argument_selects_the_first_message(stream, offset, first):
    stream.fill(5)
    reader = stream.read(offset)
    stream.publish(3)
    reader.expect(range(first, 8))


@pytest.mark.parametrize("offset", ["first", "last", "next", 0, "1h"])
def test_a_consumer_of_an_empty_stream_gets_the_first_message(stream, offset):
    stream.declare()
    reader = stream.read(offset)
    stream.publish()
    reader.expect([0])


def test_a_timestamp_is_compared_with_the_time_of_arrival(stream):
    stream.declare()
    stream.publish(2, timestamp=stream.now() + timedelta(days=1))
    stream.bench.let_pass(1.1)
    since = stream.now()
    stream.publish(2, timestamp=stream.now() - timedelta(days=1))
    stream.read(since).expect([2, 3])


def test_a_timestamp_in_the_future_means_next(stream):
    stream.fill(2)
    reader = stream.read(stream.now() + timedelta(hours=1))
    stream.publish()
    reader.expect([2])


def test_an_interval_offset_counts_back_from_now(stream):
    stream.fill(2)
    stream.bench.let_pass(3.5)
    stream.publish(2)
    stream.read("3s").expect([2, 3])


def test_two_consumers_on_one_channel_have_their_own_positions(stream):
    stream.fill(4)
    ch = stream.read(0).expect(range(4)).ch
    Reader(ch, stream.name, {OFFSET: 2}, 100).expect([2, 3])


# Credit.


def test_each_ack_allows_one_more_delivery(stream):
    stream.fill(10)
    reader = stream.read(prefetch=3).expect(range(3))
    reader.ch.ack(2)
    reader.expect(range(4))
    reader.ch.ack(4, multiple=True)
    reader.expect(range(7))


@pytest.mark.parametrize("requeue", [False, True])
def test_nack_and_reject_only_give_credit(stream, requeue):
    stream.fill(5)
    reader = stream.read(prefetch=2).expect(range(2))
    reader.ch.send(Basic.Nack(1, requeue=requeue))
    reader.ch.send(Basic.Reject(2, requeue=requeue))
    reader.expect(range(4))


def test_recover_only_gives_credit(stream):
    stream.fill(5)
    reader = stream.read(prefetch=2).expect(range(2))
    reader.ch.call(Basic.Recover(requeue=True), Basic.RecoverOk)
    reader.expect(range(4))


def test_the_deliveries_of_a_closed_channel_go_to_no_other_consumer(stream):
    stream.fill(3)
    leaving, other = stream.read().expect(range(3)), stream.read("next")
    leaving.ch.close()
    other.expect([])


def test_a_transaction_holds_back_publishes_and_credit(stream):
    stream.fill(2)
    reader = stream.read(prefetch=1).expect([0])
    reader.ch.call(Tx.Select(), Tx.SelectOk)
    reader.ch.ack(1)
    stream.publish(ch=reader.ch)
    reader.expect([0])
    stream.read().expect([0, 1])
    reader.ch.call(Tx.Commit(), Tx.CommitOk)
    reader.expect([0, 1])
    stream.read().expect([0, 1, 2])


# Messages.


def test_a_stream_preserves_a_message_but_sets_its_own_offset(stream):
    sent = {
        **{"content_type": "text/plain", "content_encoding": "utf-8", "delivery_mode": 2},
        **{"priority": 3, "correlation_id": "c", "reply_to": "r", "message_id": "m"},
        **{"timestamp": datetime(2023, 11, 14, tzinfo=UTC), "message_type": "t", "app_id": "a"},
    }
    headers, body = {"text": "t", "number": 5, OFFSET: 77, "BCC": ["hidden"]}, b"body" * 75_000
    key = f"{stream.name}.a"
    stream.declare()
    stream.ch.bind(stream.name, "amq.topic", f"{stream.name}.#")
    properties = Basic.Properties(headers=headers, **sent)
    stream.ch.publish(body, exchange="amq.topic", key=key, properties=properties, mandatory=True)
    (message,) = stream.read().receive(1)
    assert (message.method.exchange, message.routing_key) == ("amq.topic", key)
    assert {name: getattr(message.properties, name) for name in sent} == sent
    assert [message.headers.get(name) for name in headers] == ["t", 5, 0, None]
    assert message.body == body


def test_a_stream_keeps_transient_and_expired_messages(stream):
    stream.declare()
    stream.publish(delivery_mode=1, expiration="0")
    stream.read().expect([0])


def test_dead_letters_can_go_to_a_stream(stream):
    stream.declare()
    queue = stream.bench.name()
    target = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": stream.name}
    stream.ch.declare_queue(queue, durable=True, arguments={"x-message-ttl": 0, **target})
    stream.ch.publish(b"7", key=queue)
    assert stream.read().expect([7]).messages[0].headers["x-first-death-queue"] == queue


@differs_on_reference("RabbitMQ adds only the offset")
def test_a_message_carries_its_time_of_arrival(stream):
    stream.fill(1)
    headers = stream.read().expect([0]).messages[0].headers
    assert sorted(headers) == [OFFSET, "x-stream-time"]
    assert headers["x-stream-time"] / 1000 == pytest.approx(stream.now().timestamp(), abs=15)


@differs_on_reference("RabbitMQ stores AMQP 1.0, and loses such headers unless they start with x-")
def test_headers_keep_tables_and_arrays(stream):
    headers = {"table": {"a": 1}, "array": [1], "x-array": [1]}
    stream.declare()
    stream.publish(headers=headers)
    assert headers.items() <= stream.read().expect([0]).messages[0].headers.items()


@differs_on_reference("RabbitMQ has no deduplication for AMQP 0-9-1 publishers")
def test_a_duplicate_gets_no_offset(stream):
    stream.declare({"x-message-deduplication": True})
    for key in ("a", "a", "b"):
        stream.publish(headers={"x-deduplication-header": key})
    assert stream.read().expect([0, 2]).offsets() == [0, 1]


# Filters. These messages are published one by one, because RabbitMQ filters only whole chunks.


@pytest.mark.parametrize(
    ("arguments", "numbers"),
    [
        ({FILTER: "red"}, [0, 4]),
        ({FILTER: ["red", "blue"]}, [0, 2, 4]),
        ({FILTER: "red", UNFILTERED: True}, [0, 3, 4]),
        ({FILTER: "Red"}, []),
        ({UNFILTERED: True}, [0, 1, 2, 3, 4]),
    ],
)
def test_a_filter_selects_messages_and_keeps_their_offsets(stream, arguments, numbers):
    stream.fill_with_filter_values("red", "green", "blue", None, "red")
    assert stream.read(arguments=arguments).expect(numbers).offsets() == numbers


def test_skipped_messages_need_no_credit(stream):
    stream.fill_with_filter_values("green", "green", "green", "red")
    reader = stream.read(arguments={FILTER: "red"}, prefetch=1).expect([3])
    assert reader.messages[0].headers[VALUE] == "red"


@differs_on_reference("RabbitMQ delivers whole chunks, so its clients must filter again")
def test_a_filter_and_the_offset_last_both_select_single_messages_within_a_batch(stream):
    stream.declare()
    stream.ch.call(Tx.Select(), Tx.SelectOk)
    for number in range(40):
        stream.publish(ch=stream.ch, headers={VALUE: "odd" if number % 2 else "even"})
    stream.ch.call(Tx.Commit(), Tx.CommitOk)
    stream.read(arguments={FILTER: "odd"}).expect(range(1, 40, 2))
    stream.read("last").expect([39])


@differs_on_reference("RabbitMQ fails with an internal error")
def test_a_filter_value_that_is_not_a_string_counts_as_none(stream):
    stream.fill_with_filter_values(5)
    stream.read(arguments={FILTER: "red", UNFILTERED: True}).expect([0])


# Retention and policies.


def test_the_oldest_messages_are_removed_above_the_size_limit(stream):
    stream.fill(60, {"x-max-length-bytes": 100_000, **SMALL_SEGMENTS}, size=10_000)
    stream.bench.let_pass(1.1)
    oldest = stream.oldest()
    assert 45 <= oldest <= 54
    stream.read(0).expect(range(oldest, 60))


def test_the_oldest_messages_are_removed_with_age(stream):
    stream.fill(10, {"x-max-age": "4s", **SMALL_SEGMENTS}, size=10_000)
    stream.bench.let_pass(4.5)
    stream.publish(6, size=10_000)
    stream.bench.let_pass(1.1)
    assert 8 <= stream.oldest() <= 10


@differs_on_reference("RabbitMQ never removes its newest segment")
def test_old_messages_are_removed_from_an_idle_stream(stream):
    stream.fill(2, {"x-max-age": "1s"})
    stream.bench.let_pass(3)
    reader = stream.read().expect([])
    stream.publish()
    assert reader.expect([2]).offsets() == [2]


@pytest.mark.parametrize("setter", [policies.set_policy, policies.set_operator_policy])
def test_a_policy_overrides_the_size_argument_even_if_it_is_larger(stream, setter):
    stream.set_policy({"max-length-bytes": 10_000_000}, setter=setter)
    stream.fill(30, {"x-max-length-bytes": 50_000}, size=10_000)
    stream.bench.advance(1.1)
    stream.read().expect(range(30))


@pytest.mark.parametrize("setter", [policies.set_policy, policies.set_operator_policy])
def test_a_new_policy_shortens_a_stream(stream, setter):
    stream.fill(30, size=10_000)
    stream.set_policy({"max-length-bytes": 50_000}, setter=setter)
    stream.bench.advance(1.1)
    assert stream.oldest() == 25


@pytest.mark.parametrize(
    ("apply_to", "definition", "applies"),
    [
        ("streams", {"max-age": "1h"}, True),
        ("queues", {"max-age": "1h"}, True),
        ("all", {"max-age": "1h", "replication": "async"}, True),
        ("quorum_queues", {"max-length-bytes": 1}, False),
        ("all", {"max-age": "1h", "message-ttl": 1}, False),
    ],
)
def test_a_policy_applies_to_a_stream_only_if_its_scope_and_keys_fit(
    stream, apply_to, definition, applies
):
    stream.set_policy(definition, apply_to)
    stream.declare()
    rules = stream.bench.administered.vhosts["/"].queues[stream.name].rules
    assert (rules.policy is not None) == applies


def test_a_policy_with_an_invalid_age_is_refused(stream):
    with pytest.raises(ManagementError, match="not a valid max age"):
        stream.set_policy({"max-age": "7d"})


# Named consumers.


@differs_on_reference(NO_NAMES)
def test_a_named_consumer_resumes_at_its_first_unacknowledged_message(stream):
    stream.fill(10)
    reader = stream.read("first", BILLING).expect(range(10))
    reader.ch.ack(5, multiple=True)
    reader.ch.ack(7)
    reader.ch.peer.close()
    stream.read("next", BILLING).expect(range(5, 10))
    stream.read("first", {"x-stream-consumer-name": "audit"}).expect(range(10))


@differs_on_reference(NO_NAMES)
def test_a_named_consumer_that_started_at_next_misses_nothing(stream):
    stream.fill(2)
    stream.read("next", BILLING).ch.peer.close()
    stream.publish(2)
    stream.read("next", BILLING).expect([2, 3])


@differs_on_reference(NO_NAMES)
def test_only_one_consumer_per_name_is_active(stream):
    stream.fill(4)
    active = stream.read("first", BILLING, prefetch=2).expect([0, 1])
    standby = stream.read("first", BILLING)
    active.ch.ack(1)
    active.expect([0, 1, 2])
    standby.expect([])
    active.ch.peer.close()
    standby.expect([1, 2, 3])
    assert [message.redelivered for message in standby.messages] == [True, True, False]


@differs_on_reference(NO_NAMES)
def test_acks_after_a_cancel_still_advance_the_stored_offset(stream):
    stream.fill(3)
    reader = stream.read("first", BILLING, prefetch=2).expect([0, 1])
    reader.ch.cancel(reader.tag)
    reader.ch.ack(2, multiple=True)
    reader.ch.peer.close()
    stream.read("first", BILLING).expect([2])


@differs_on_reference(NO_NAMES)
def test_a_cancelled_consumer_finishes_before_the_next_one_starts(stream):
    stream.fill(4)
    active = stream.read("first", BILLING, prefetch=2).expect([0, 1])
    standby = stream.read("first", BILLING)
    active.ch.cancel(active.tag)
    active.ch.ack(1)
    standby.expect([])
    active.ch.ack(2)
    assert not any(message.redelivered for message in standby.expect([2, 3]).messages)


@differs_on_reference(NO_NAMES)
def test_a_named_consumer_gets_a_requeued_message_again(stream):
    stream.fill(3)
    reader = stream.read("first", BILLING, prefetch=2).expect([0, 1])
    reader.ch.send(Basic.Nack(1, requeue=True))
    assert reader.expect([0, 1, 0]).messages[2].redelivered


@pytest.mark.parametrize("clean", [False, True])
def test_messages_offsets_and_names_survive_a_restart(memory_bench, stream, clean):
    stream.fill(3)
    stream.read("first", BILLING).expect(range(3)).ch.ack(1)
    memory_bench.advance(1.1)
    memory_bench.broker.restart(clean=clean)
    reader = stream.read("next", BILLING).expect([1, 2])
    stream.publish(ch=memory_bench.channel())
    assert reader.expect([1, 2, 3]).offsets() == [1, 2, 3]


# Other queue types.


def test_a_classic_queue_rejects_x_stream_offset(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue)
    ch.fails(
        Basic.Consume(queue=queue, arguments={"x-stream-offset": "first"}),
        406,
        f"PRECONDITION_FAILED - invalid arg 'x-stream-offset' for queue '{queue}' in vhost '/' "
        "of queue type rabbit_classic_queue",
    )


def test_a_classic_queue_rejects_stream_retention_arguments(bench: Bench) -> None:
    ch = bench.channel()
    for argument, value in (("x-max-age", "1h"), ("x-stream-max-segment-size-bytes", 1_000_000)):
        ch.fails(Queue.Declare(queue=bench.name(), arguments={argument: value}), 406)


def test_settling_removes_a_message_from_a_classic_queue(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue)
    ch.fill(queue, b"m")
    ch.must_get(queue, no_ack=True)
    ch.send(Basic.Get(queue=queue))
    ch.expect(Basic.GetEmpty)
