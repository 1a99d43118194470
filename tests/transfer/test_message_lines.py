"""A line reproduces every byte of a message, also after a pass through jq."""

import io
import json
import shutil
import struct
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.text.decoding import text_lines
from amqbroker.transfer import json_values, message_lines
from amqbroker.transfer.message_lines import LineReader, lines_of
from amqbroker.transfer.packed_messages import pack_prefix, unpack
from amqbroker.wire.properties import FLAGS, decode_properties
from tests.support.odd_headers import LATIN_1, header_with, nested, sized


def short(data):
    return bytes([len(data)]) + data


def packed(header, body=b"", address=b"\0\1q"):
    return pack_prefix(address, header, len(body)) + body


def read(data, first_line=1):
    return LineReader(text_lines(io.BytesIO(data)), "q", first_line).next_batch()


STRINGS = st.binary(max_size=6) | st.text(max_size=6).map(str.encode)
NAMES = (STRINGS | st.sampled_from([b"a", b"$int8", b"$table", b"$x"])).map(short)
WIDTHS = {"V": 0, **dict.fromkeys("tbB", 1), "s": 2, "u": 2, "I": 4, "i": 4, "f": 4, "D": 5}
WIDTHS |= dict.fromkeys("lLdT", 8)
SCALARS = st.one_of(
    *(
        st.binary(min_size=width, max_size=width).map(code.encode().__add__)
        for code, width in WIDTHS.items()
    ),
    st.builds(lambda code, data: code + sized(data), st.sampled_from([b"S", b"x"]), STRINGS),
    st.floats().map(lambda number: b"d" + struct.pack(">d", number)),
)


def entries_of(values):
    return st.lists(st.tuples(NAMES, values).map(b"".join), max_size=4).map(b"".join)


VALUES = st.recursive(
    SCALARS,
    lambda inner: (
        st.lists(inner, max_size=3).map(lambda items: b"A" + sized(b"".join(items)))
        | entries_of(inner).map(lambda entries: b"F" + sized(entries))
    ),
    max_leaves=8,
)
PROPERTIES = {
    **dict.fromkeys(FLAGS, STRINGS.map(short)),
    **dict.fromkeys(("delivery_mode", "priority"), st.binary(min_size=1, max_size=1)),
    "timestamp": st.binary(min_size=8, max_size=8),
    "headers": entries_of(VALUES).map(sized),
}


@st.composite
def messages(draw):
    body, chosen = draw(STRINGS), draw(st.fixed_dictionaries({}, optional=PROPERTIES))
    header = struct.pack(">HHQH", 60, 0, len(body), sum(FLAGS[name] for name in chosen))
    header += b"".join(chosen[name] for name in FLAGS if name in chosen)
    return packed(header, body, draw(NAMES) + draw(NAMES))


@given(st.lists(messages(), max_size=3).map(b"".join))
def test_any_messages_are_reproduced(data):
    batch = read(lines_of(data))
    assert (batch.error, batch.packed) == ("", data)


INTEGERS = (0, 1, -1, 2**31 - 1, 2**31, -(2**31) - 1, 10**15, 2**53, 2**53 + 1, -(2**63), 2**63 - 1)
DOUBLES = (0.0, -0.0, 2.0, 0.1, 1e300, 5e-324, float("inf"), float("-inf"), float("nan"), 1 / 3)
AWKWARD_VALUES = [
    *(code + struct.pack(">q", each) for code in (b"l", b"L", b"T") for each in INTEGERS),
    *(b"d" + struct.pack(">d", each) for each in DOUBLES),
    *(b"f" + struct.pack(">f", each) for each in (0.1, 3.0, float("nan"))),
    *(code.encode() + b"\xff" * width for code, width in WIDTHS.items()),
    *(b"D" + struct.pack(">Bi", *each) for each in ((2, 110), (0, 100), (3, 0), (255, -(2**31)))),
    *(b"S" + sized(each) for each in (b"\0\x7f", b"\xed\xa0\x80", "\uffff\u2028😀".encode())),
    *(
        b"F" + sized(each)
        for each in (b"", LATIN_1, b"\1aV\1at\1", b"\5$int8I\0\0\0\1", nested(300))
    ),
]
AWKWARD = b"".join(packed(header_with(b"\1v" + each)) for each in AWKWARD_VALUES)


def test_awkward_values_are_reproduced():
    assert read(lines_of(AWKWARD)).packed == AWKWARD


@pytest.mark.skipif(not shutil.which("jq"), reason="needs jq")
def test_jq_changes_no_value():
    repeated = b"\1aV"
    for _ in range(100):
        repeated = b"\1aV\1aF" + sized(repeated)
    data = AWKWARD + packed(header_with(repeated))
    done = subprocess.run(["jq", "-c", "."], input=lines_of(data), capture_output=True, check=True)
    assert read(done.stdout).packed == data


def test_ordinary_values_are_plain_json():
    entries = b"\1nI\0\0\0\3\1sS" + sized("ü".encode()) + b"\1ll" + bytes(7) + b"\1"
    assert json.loads(lines_of(packed(header_with(entries, b"{}"), b"{}"))) == {
        "exchange": "",
        "routing_key": "q",
        "properties": {"headers": {"n": 3, "s": "ü", "l": {"$int64": 1}}, "delivery_mode": 2},
        "payload": "{}",
        "payload_encoding": "string",
    }


def test_a_payload_is_enough_and_null_omits_a_property():
    (message,) = unpack(read(b'{"payload": "a", "properties": {"type": null}}').packed)
    assert (message.address, message.body) == (b"\0\1q", b"a")
    assert decode_properties(message.header) == {}


def test_base64_may_have_line_breaks():
    (message,) = unpack(read(rb'{"payload":"YWJj\nZA==\n","payload_encoding":"base64"}').packed)
    assert message.body == b"abcd"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_files_are_read_as_editors_save_them(encoding, end):
    text = end.join(['{"payload":"ü\u2028"}', "", " \t", '\ufeff{"payload":"b"} '])
    batch = read(text.encode(encoding))
    assert [each.body.decode() for each in unpack(batch.packed)] == ["ü\u2028", "b"]
    assert batch.line_numbers == [1, 4]


def with_header(value):
    return b'{"payload":"","properties":{"headers":{"h":%s}}}' % value


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (b'{"payload":"a', "may be truncated"),
        (b"{\n", "may be truncated"),
        (b"[", "the array has no end"),
        (b'[{"payload":"a\\', "may be truncated"),
        (b"[1]", "one JSON object"),
        (b"[[]]", "one JSON object"),
        (b"1", "one JSON object"),
        (b"Message 1\n", "--json"),
        (b'[{"payload":"\xfc"}]', "UTF-8"),
        (b'{"payload":"\xfc"}', "UTF-8"),
        (b"\x1f\x8b\x08", "zcat"),
        (b'{"payload":"\\udc80"}', "surrogate"),
        (b'{"payload":{}}', "tojson"),
        (b'{"payload":"a","payload_bytes":9}', "truncated"),
        (b'{"payload":"a","priority":9}', "unknown field 'priority'"),
        (b'{"payload":"a!","payload_encoding":"base64"}', "'payload' is not valid base64"),
        (b'{"payload":"a","payload_encoding":"hex"}', "payload_encoding"),
        (b'{"payload":"","routing_key":"%s"}' % (b"k" * 256), "longer than 255"),
        (b'{"payload":"","properties":[1]}', "'properties' must be"),
        (b'{"payload":"","properties":{"colour":1}}', "unknown property 'colour'"),
        (b'{"payload":"","properties":{"priority":256}}', "'priority' cannot be 256"),
        (b'{"payload":"","properties":{"expiration":5}}', "'expiration' must be a string"),
        (b'{"payload":"","properties":{"headers":{"$int8":1}}}', "'headers' must be"),
        (with_header(b"9223372036854775808"), "'h' cannot be"),
        (with_header(b'{"$int8":1.5}'), "'h' cannot be 1.5"),
        (with_header(b'{"$int8":true}'), "'h' cannot be true"),
        (with_header(b'{"$float":"1e300"}'), "'h' cannot be"),
        (with_header(b'{"$decimal":"1e999999999"}'), "not a decimal"),
        (with_header(b'{"$decimal":"x"}'), "not a decimal"),
        (with_header(b'{"$table":[1]}'), "pairs"),
        (with_header(b'{"$raw":"Uw=="}'), "not one AMQP field value"),
        (with_header(b'{"$long":1}'), "unknown type '$long'"),
        (with_header(b"[" * 100_000), "nested too deeply"),
        (with_header(b"[" * 101 + b"]" * 101), "nested too deeply"),
    ],
    ids=lambda value: value[:40],
)
def test_an_invalid_line_ends_the_batch(line, error):
    batch = read(b'{"payload":"first"}\n' + line)
    assert error in batch.error
    assert [each.body for each in unpack(batch.packed)] == [b"first"]


def test_batches_are_bounded_and_skipped_lines_are_not_parsed():
    line = '{"payload":"%s"}\n' % ("x" * (message_lines.BATCH_BYTES // 2))
    reader = LineReader(io.StringIO("broken\n" + 3 * line), "q", 2)
    assert (reader.next_batch().line_numbers, reader.is_done) == ([2, 3], False)
    assert (reader.next_batch().line_numbers, reader.is_done) == ([4], True)


# From the HTTP API of RabbitMQ 3.13.7.
RABBITMQ_GET = (
    b'[{"payload_bytes":1,"redelivered":false,"exchange":"","routing_key":"q","message_count":1,'
    b'"properties":[],"payload":"a","payload_encoding":"string"},{"payload_bytes":2,'
    b'"redelivered":false,"exchange":"","routing_key":"q","message_count":0,"properties":'
    b'{"headers":{"raw":"Not UTF-8, base64 is: /wA="}},"payload":"/wA=",'
    b'"payload_encoding":"base64"}]'
)


def test_the_response_of_rabbitmq_is_read():
    first, second = unpack(read(RABBITMQ_GET).packed)
    assert (first.body, decode_properties(first.header), second.body) == (b"a", {}, b"\xff\0")
    assert b"\3rawS" + sized(b"\xff\0") in second.header


@given(
    st.lists(st.lists(st.text('"\\[]{},\n ü', max_size=5), max_size=3), min_size=1, max_size=3),
    st.sampled_from([None, 2]),
    st.integers(2, 40),
)
def test_arrays_are_read_in_any_layout_and_any_pieces(arrays, indent, piece):
    text = "".join(json.dumps([{"payload": each} for each in one], indent=indent) for one in arrays)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(json_values, "PIECE_CHARACTERS", piece)
        batch = read(text.encode())
    payloads = [each for one in arrays for each in one]
    assert [each.body.decode() for each in unpack(batch.packed)] == payloads
    assert (batch.error, batch.line_numbers) == ("", list(range(1, len(payloads) + 1)))


@pytest.mark.parametrize("start", ['{"payload":"', '[{"payload":"'])
def test_an_endless_line_is_refused_at_the_limit(start):
    file = io.StringIO(start + "x" * 9_000_000)
    with pytest.raises(ValueError, match="longer than the limit of 2,000,000 bytes"):
        next(json_values.JsonValues(file, 2_000_000).texts())
    assert file.read(1)


@pytest.mark.long
def test_only_the_payload_may_be_long():
    long = b"x" * (json_values.FIELDS_BYTES_MAX + 1)
    assert unpack(read(b'{"payload":"%s"}' % long).packed)[0].body == long
    assert "apart from its payload" in read(with_header(b'"%s"' % long)).error


@pytest.mark.long
@pytest.mark.parametrize("unit", [b"\0", b'"', b"a\n"])
def test_a_long_body_takes_less_than_twice_its_size(unit):
    body = unit * (message_lines.LONG_BODY_BYTES // len(unit) + 1)
    line = lines_of(packed(header_with(b"", body), body))
    assert len(line) < 2 * len(body)
    assert unpack(read(line).packed)[0].body == body


def test_a_routing_key_that_get_has_escaped_is_restored():
    (message,) = unpack(read(rb'{"routing_key":"caf\udce9","payload":"","payload_bytes":0}').packed)
    assert message.address == b"\0\4caf\xe9"


@pytest.mark.parametrize("two", [b"2.0", b'"2"'])
def test_a_whole_number_may_have_a_point_or_quotes(two):
    line = b'{"payload":"ab","payload_bytes":%s,"properties":{"delivery_mode":%s}}' % (two, two)
    assert decode_properties(unpack(read(line).packed)[0].header) == {"delivery_mode": 2}
