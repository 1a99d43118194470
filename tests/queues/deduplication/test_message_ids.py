"""Extraction and equality of deduplication ids."""

import struct
from hashlib import blake2b

import pytest
from pamqp.commands import Basic, Queue

from amqbroker.message import Message
from amqbroker.queues.deduplication.message_ids import NUMBER_TYPES, encode_in_other_widths
from amqbroker.wire.properties import with_first_entries
from tests.queues.deduplication.deduplicated import HEADER, declare, ids_of, publish

SEVENS = [
    *(b"b\7", b"B\7", b"s\0\7", b"u\0\7", b"I\0\0\0\7", b"i\0\0\0\7"),
    *(b"l" + bytes(7) + b"\7", b"L" + bytes(7) + b"\7"),
]


def with_id(value):
    """Return a persistent message whose id header has the given encoded value."""
    field = bytes([len(HEADER)]) + HEADER.encode() + value
    return Message(0, b"\0\1q", 0, with_first_entries(b"\0\x3c" + bytes(12), field, []), b"", True)


def array(*values):
    items = b"".join(values)
    return b"A" + struct.pack(">I", len(items)) + items


def accepted(node, *values):
    """Enqueue one message per id, and return the number that were accepted."""
    queue = node.queue("q")
    before = queue.ready_count()
    for value in values:
        queue.enqueue(with_id(value))
    node.run()
    return queue.ready_count() - before


@pytest.mark.parametrize("value", [None, "", bytearray(), [], {}])
def test_a_null_or_empty_header_is_not_a_deduplication_id(ch, node, value):
    declare(ch)
    for _ in range(3):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 3
    assert ids_of(node).count() == 0


@pytest.mark.parametrize("value", [0, False, 0.0, " "])
def test_zero_and_false_are_valid_deduplication_ids(ch, value):
    declare(ch)
    for _ in range(2):
        publish(ch, value)
    assert len(ch.get_bodies("q")) == 1


@pytest.mark.parametrize("first", SEVENS)
@pytest.mark.parametrize("restarts", [False, True])
def test_integer_ids_are_equal_regardless_of_width(ch, node, first, restarts):
    declare(ch)
    assert accepted(node, first, array(first)) == 2
    if restarts:
        node.restart(clean=False)
    assert accepted(node, *SEVENS, *[array(each) for each in SEVENS]) == 0


def test_signed_and_unsigned_ids_with_the_same_bits_are_distinct(ch, node):
    declare(ch)
    assert accepted(node, b"b\xff", b"B\xff", b"s\xff\xff", b"u\xff\xff", b"s\0\xff") == 3


def test_float_and_double_ids_match_only_if_exactly_equal(ch, node):
    declare(ch)
    singles = [b"f" + struct.pack(">f", each) for each in (0.5, 0.1)]
    doubles = [b"d" + struct.pack(">d", each) for each in (0.5, 0.1, 1e300)]
    assert accepted(node, *singles, *doubles) == 4
    assert encode_in_other_widths(b"b\7", b"fd") == []
    assert encode_in_other_widths(b"b\7", NUMBER_TYPES) == SEVENS[1:]


@pytest.mark.parametrize("value", [b"s\0\7", b"S\0\0\0\1a", array(b"s\0\7")])
def test_ids_that_release_0_3_has_stored_still_match(ch, node, value):
    declare(ch)
    deadline = node.queue("q").context.wall_ms() + 5000
    record = struct.pack(">qqB", deadline, 0, 0) + blake2b(value, digest_size=15).digest()
    ids_of(node).add_records(record)
    assert accepted(node, value) == 0
    node.restart(clean=True)
    assert accepted(node, value) == 0


def test_is_duplicate_has_no_side_effects(ch, node):
    declare(ch)
    seen = ids_of(node)
    assert not seen.is_duplicate(with_id(SEVENS[0]))
    assert accepted(node, SEVENS[0]) == 1
    assert seen.is_duplicate(with_id(SEVENS[1]))
    assert seen.dropped_count == 0
    assert len({seen.id_of(with_id(each)) for each in SEVENS}) == 1
    assert seen.id_of(with_id(b"b\1")) != seen.id_of(with_id(b"b\2"))
    assert seen.id_of(with_id(b"V")) == b""


def test_dropped_duplicates_are_logged_once_a_minute(ch, node):
    declare(ch, **{"x-cache-ttl": 600_000})
    ch.confirm()
    for second in range(1, 100):
        publish(ch, "a")
        ch.expect(Basic.Ack)
        node.advance(1)
        lines = [line for line in node.log_lines if "dropped a duplicate" in line]
        assert len(lines) == (second > 1) + (second > 61)
    assert "queue 'q' in vhost '/' dropped a duplicate (61 so far)" in lines[1]
    assert f"the same '{HEADER}' less than 600000 ms ago" in lines[1]


def test_several_headers_combine_into_one_deduplication_id(ch, node):
    """A Celery retry keeps its task id and increments the `retries` header."""
    declare(ch, **{HEADER: ["id", "retries"]})
    for round_ in range(2):
        for task, retries in (("a", 0), ("a", 1), ("b", 0), (0, "a"), ("a", 1)):
            properties = Basic.Properties(headers={"retries": retries, "id": task}, delivery_mode=2)
            ch.publish(key="q", properties=properties)
        assert len(ch.get_bodies("q")) == (0 if round_ else 4)
        node.restart(clean=True)
        ch = node.channel()


@pytest.mark.parametrize("headers", [{"retries": 0}, {"id": None, "retries": 0}, {"id": "a"}])
def test_a_message_that_lacks_one_of_several_headers_has_no_id(ch, headers):
    declare(ch, **{HEADER: ["id", "retries"]})
    for _ in range(2):
        ch.publish(key="q", headers=headers)
    assert len(ch.get_bodies("q")) == 2


@pytest.mark.parametrize("names", [[], ["id", ""], ["id", 1], ["id"] * 17])
def test_a_deduplication_header_list_must_have_1_to_16_names(ch, names):
    ch.fails(Queue.Declare(queue="q", arguments={HEADER: names}), 406)


@pytest.mark.parametrize("value", [None, ""])
def test_a_null_or_empty_header_is_not_a_group_key(ch, value):
    ch.declare_queue("q", arguments={"x-group-header": HEADER})
    for body in (b"1", b"2"):
        publish(ch, value, body)
    ch.consume("q")
    ch.expect_delivery(b"1")
    ch.expect_delivery(b"2")
