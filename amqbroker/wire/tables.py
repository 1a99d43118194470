"""Encodes and decodes field tables in RabbitMQ's dialect of the AMQP 0-9-1 grammar.

    table   long size, then entries:  octet key size | key | octet type | value
    array   long size, then values:   octet type | value

    t bool     b int8  B uint8   s int16  u uint16   I int32  i uint32   l L int64
    f float    d double    D decimal    S long string   x byte array
    T timestamp            F table      A array         V void

Invariants:

- Any table that `table_end` accepts can be decoded. It validates lengths, types, nesting depth and
  the UTF-8 of keys, so a header that was validated at publish time never fails later.
- Decoding and re-encoding yields an equal table, including bytes (a long string that is not UTF-8),
  bytearray, Decimal, datetime and None. Numeric widths are not preserved: integers are written as
  `l` and floats as `d`, which every client can read. The `count` in x-death must be an `l`, because
  Java clients cast it.
- A timestamp after the year 9999 decodes to a LateTimestamp, because datetime cannot represent it.

pamqp's table codec serves only as the oracle in tests. It silently accepts truncated input, loses
the precision of doubles, truncates long keys and rejects bytes.

Source: RabbitMQ's `rabbit_binary_parser` and `rabbit_binary_generator`, AMQP 0-9-1 errata.
"""

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Final, cast

from librt.strings import (
    BytesWriter,
    read_f32_be,
    read_f64_be,
    read_i16_be,
    read_i32_be,
    read_i64_be,
    read_i64_le,
    write_f64_be,
    write_i32_be,
    write_i64_be,
)
from mypy_extensions import i32, i64, u8
from pamqp.common import FieldTable, FieldValue

from amqbroker.errors import ConnectionException, syntax_error
from amqbroker.message import LateTimestamp

DEPTH_MAX: Final = 64
# Initial nesting depth when validating a peer's table. It is above 0 so that the broker can nest
# the table inside its own tables without exceeding DEPTH_MAX.
PEER_DEPTH: Final = 4
KEY_BYTES_MAX: Final = 255
# The bits that may be set in eight ASCII characters.
ASCII_BITS: Final[i64] = 0x7F7F7F7F7F7F7F7F

# Field type codes.
ARRAY: Final = 0x41
UNSIGNED_BYTE: Final = 0x42
DECIMAL: Final = 0x44
TABLE: Final = 0x46
SIGNED_INT: Final = 0x49
LONG_ALIAS: Final = 0x4C
LONG_STRING: Final = 0x53
TIMESTAMP: Final = 0x54
VOID: Final = 0x56
SIGNED_BYTE: Final = 0x62
DOUBLE: Final = 0x64
FLOAT: Final = 0x66
UNSIGNED_INT: Final = 0x69
LONG: Final = 0x6C
SHORT: Final = 0x73
BOOL: Final = 0x74
UNSIGNED_SHORT: Final = 0x75
BINARY: Final = 0x78

# Entry in the value size table for an invalid type code.
UNKNOWN: Final = 255
LENGTH_PREFIXED: Final = 254  # the value has a 4-byte length prefix


def _build_size_table() -> bytes:
    sizes = bytearray([UNKNOWN] * 256)
    for size, kinds in (
        (0, b"V"),
        (1, b"tbB"),
        (2, b"su"),
        (4, b"Iif"),
        (5, b"D"),
        (8, b"lLdT"),
        (LENGTH_PREFIXED, b"SxFA"),
    ):
        for kind in kinds:
            sizes[kind] = size
    return bytes(sizes)


SIZES: Final = _build_size_table()

INT32_MIN: Final = -(1 << 31)
INT32_MAX: Final = (1 << 31) - 1
INT64_MIN: Final = -(1 << 63)
INT64_MAX: Final = (1 << 63) - 1
UINT64_MAX: Final = (1 << 64) - 1

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
SECOND: Final = timedelta(seconds=1)
# The last second of the year 9999.
DATETIME_SECONDS_MAX: Final = 253402300799


def table_end(data: bytes, offset: i64, limit: i64, depth: i64 = 0) -> i64:
    """Validate the table at `offset` and return its end offset.

    Raises 502 if the table is malformed or extends past `limit`.
    """
    end = container_end(data, offset, limit, depth)
    position: i64 = offset + 4
    while position < end:
        position = field_end(data, position, end, depth)
    return end


def field_end(data: bytes, offset: i64, limit: i64, depth: i64) -> i64:
    """Validate the table entry at `offset` and return its end offset. Raises 502."""
    key_end: i64 = offset + 1 + i64(data[offset])
    if key_end >= limit:
        raise malformed_table_error("a field is truncated")
    check_utf8(data, offset + 1, key_end)
    return value_end(data, key_end, limit, depth)


def _array_end(data: bytes, offset: i64, limit: i64, depth: i64) -> i64:
    end = container_end(data, offset, limit, depth)
    position: i64 = offset + 4
    while position < end:
        position = value_end(data, position, end, depth)
    return end


def container_end(data: bytes, offset: i64, limit: i64, depth: i64) -> i64:
    """Return the end offset of the table or array whose length prefix is at `offset`."""
    if depth >= DEPTH_MAX:
        raise malformed_table_error(f"nested deeper than {DEPTH_MAX} levels")
    if limit - offset < 4:
        raise malformed_table_error("its length prefix is truncated")
    size: i64 = i64(read_i32_be(data, offset)) & 0xFFFFFFFF
    if size > limit - offset - 4:
        raise malformed_table_error("it extends past the end of its container")
    return offset + 4 + size


def value_end(data: bytes, offset: i64, limit: i64, depth: i64 = 0) -> i64:
    """Validate the value whose type code is at `offset` and return its end offset.

    Raises 502 if the value is malformed or extends past `limit`.
    """
    kind: i64 = data[offset]
    start: i64 = offset + 1
    size: i64 = SIZES[kind]
    if size == LENGTH_PREFIXED:
        if kind == TABLE:
            return table_end(data, start, limit, depth + 1)
        if kind == ARRAY:
            return _array_end(data, start, limit, depth + 1)
        if limit - start < 4:
            raise malformed_table_error("a string is truncated")
        size = 4 + (i64(read_i32_be(data, start)) & 0xFFFFFFFF)
    elif size == UNKNOWN:
        raise malformed_table_error(f"unknown type code {kind}")
    if size > limit - start:
        raise malformed_table_error("a value is truncated")
    return start + size


def checked_value_end(data: bytes, offset: i64) -> i64:
    """Return the end offset of the already validated value whose type code is at `offset`."""
    size: i64 = SIZES[data[offset]]
    if size == LENGTH_PREFIXED:
        size = 4 + (i64(read_i32_be(data, offset + 1)) & 0xFFFFFFFF)
    return offset + 1 + size


def occurs_at(data: bytes, offset: i64, part: bytes) -> bool:
    """Return `data.startswith(part, offset)`, which is many times slower in compiled code."""
    size: i64 = len(part)
    if size > i64(len(data)) - offset:
        return False
    done: i64 = 0
    if size < 8:
        while done < size and data[offset + done] == part[done]:
            done += 1
        return done == size
    last = size - 8
    while done < last and read_i64_le(data, offset + done) == read_i64_le(part, done):
        done += 8
    # The last word may overlap the one before it.
    return done >= last and read_i64_le(data, offset + last) == read_i64_le(part, last)


def check_utf8(data: bytes, start: i64, end: i64) -> None:
    """Raise 502 unless `data[start:end]` is valid UTF-8. ASCII is checked without allocating."""
    # Test eight bytes at a time. The last word may extend past `end`, so its excess is masked out.
    high_bits: i64 = 0
    position: i64 = start
    while end - position >= 8:
        high_bits |= read_i64_le(data, position)
        position += 8
    if position + 8 <= i64(len(data)):
        one: i64 = 1
        high_bits |= read_i64_le(data, position) & ((one << 8 * (end - position)) - 1)
    else:
        while position < end:
            high_bits |= i64(data[position])
            position += 1
    if high_bits & ~ASCII_BITS != 0:
        _check_decodable(data[start:end])


def _check_decodable(name: bytes) -> None:
    try:
        name.decode()
    except UnicodeDecodeError:
        raise syntax_error("a name is not UTF-8") from None


def malformed_table_error(reason: str) -> ConnectionException:
    """Return the 502 error for a malformed table."""
    return syntax_error(f"malformed table: {reason}")


def decode_table(data: bytes, offset: i64 = 0) -> FieldTable:
    """Decode the length-prefixed table at `offset`. Raises 502 if it is malformed.

    Bytes after the table are ignored.
    """
    end = table_end(data, offset, len(data))
    return _TableReader(data, offset + 4).table(end)


def decode_checked_table(data: bytes, offset: i64) -> FieldTable:
    """Decode the table at `offset`, which `table_end` has already validated."""
    end: i64 = offset + 4 + (i64(read_i32_be(data, offset)) & 0xFFFFFFFF)
    return {} if end == offset + 4 else _TableReader(data, offset + 4).table(end)


def decode_checked_value(data: bytes, offset: i64) -> FieldValue:
    """Decode the already validated value whose type code is at `offset`."""
    return _TableReader(data, offset).value()


class _TableReader:
    """A sequential decoder of validated table data."""

    def __init__(self, data: bytes, position: i64) -> None:
        self.data = data
        self.position: i64 = position
        self._depth: i64 = 0

    def table(self, end: i64) -> FieldTable:
        """Decode the entries up to `end`. As in RabbitMQ, a repeated key keeps its first value."""
        found: FieldTable = {}
        while self.position < end:
            key_start: i64 = self.position + 1
            key_end: i64 = key_start + i64(self.data[self.position])
            key = decode_key(self.data[key_start:key_end])
            self.position = key_end
            value = self.value()
            if key not in found:
                found[key] = value
        return found

    def array(self, end: i64) -> list[FieldValue]:
        found: list[FieldValue] = []
        while self.position < end:
            found.append(self.value())
        return found

    def value(self) -> FieldValue:
        kind: i64 = self.data[self.position]
        start: i64 = self.position + 1
        if i64(SIZES[kind]) == LENGTH_PREFIXED:
            size: i64 = i64(read_i32_be(self.data, start)) & 0xFFFFFFFF
            self.position = start + 4
            end: i64 = start + 4 + size
            if kind in (TABLE, ARRAY):
                return self._container(kind, end)
            raw = self.data[start + 4 : end]
            self.position = end
            if kind == BINARY:
                return bytearray(raw)
            return text_or_bytes(raw)
        self.position = start + i64(SIZES[kind])
        return _decode_fixed_size_value(self.data, kind, start)

    def _container(self, kind: i64, end: i64) -> FieldValue:
        if self._depth >= DEPTH_MAX:
            # Only an unescaped header is this deep (escaped_headers.py).
            raw = bytearray(self.data[self.position : end])
            self.position = end
            return raw
        self._depth += 1
        value: FieldValue = self.table(end) if kind == TABLE else self.array(end)
        self._depth -= 1
        return value


def decode_key(raw: bytes) -> str:
    """Decode a key. One that is not UTF-8 (escaped_headers.py) is approximated for display."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("ascii", "backslashreplace")[:KEY_BYTES_MAX]


def _decode_fixed_size_value(data: bytes, kind: i64, start: i64) -> FieldValue:
    """Decode a value of a fixed-size type."""
    if kind == BOOL:
        return data[start] != 0
    if kind == SIGNED_INT:
        return int(read_i32_be(data, start))
    if kind in (LONG, LONG_ALIAS):
        return int(read_i64_be(data, start))
    if kind == VOID:
        return None
    if kind == DOUBLE:
        return read_f64_be(data, start)
    if kind == FLOAT:
        return read_f32_be(data, start)
    if kind == TIMESTAMP:
        return decode_timestamp(data, start)
    if kind == DECIMAL:
        return Decimal(int(read_i32_be(data, start + 1))).scaleb(-data[start])
    if kind == SIGNED_BYTE:
        octet = data[start]
        return octet - 256 if octet > 127 else octet
    if kind == UNSIGNED_BYTE:
        return data[start]
    if kind == SHORT:
        return int(read_i16_be(data, start))
    if kind == UNSIGNED_SHORT:
        return int(i64(read_i16_be(data, start)) & 0xFFFF)
    assert kind == UNSIGNED_INT, f"unknown type code {kind} in a validated table"
    return int(i64(read_i32_be(data, start)) & 0xFFFFFFFF)


def text_or_bytes(raw: bytes) -> str | bytes:
    """Decode a long string as UTF-8, or return its bytes if it is not valid UTF-8."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw


def decode_timestamp(data: bytes, start: i64) -> FieldValue:
    """Decode a Unix timestamp as a datetime, or as a LateTimestamp after the year 9999."""
    seconds = int(read_i64_be(data, start)) & UINT64_MAX
    if seconds > DATETIME_SECONDS_MAX:
        return cast("FieldValue", LateTimestamp(seconds))
    return EPOCH + timedelta(seconds=seconds)


def encode_table(table: FieldTable) -> bytes:
    """Encode a table with its length prefix, keeping the order of the keys.

    Raises ValueError or TypeError for keys and values that AMQP cannot represent.
    """
    out = BytesWriter()
    for key, value in table.items():
        name = key.encode()
        if len(name) > KEY_BYTES_MAX:
            raise ValueError(f"the table key {key!r} is longer than {KEY_BYTES_MAX} bytes")
        out.append(len(name))
        out.write(name)
        _write_value(out, value)
    return _length_prefixed(out.getvalue())


def _encode_array(values: list[FieldValue]) -> bytes:
    out = BytesWriter()
    for value in values:
        _write_value(out, value)
    return _length_prefixed(out.getvalue())


def _length_prefixed(raw: bytes) -> bytes:
    out = BytesWriter()
    write_sized(out, b"", raw)
    return out.getvalue()


def write_sized(out: BytesWriter, prefix: bytes, raw: bytes) -> None:
    """Write `prefix`, such as a key and a type code, and then `raw` with its 4-byte length."""
    out.write(prefix)
    write_i32_be(out, i32(len(raw)))
    out.write(raw)


def begin_sized(out: BytesWriter, prefix: bytes) -> i64:
    """Write `prefix` and a placeholder for a length. Return the offset that `end_sized` needs."""
    out.write(prefix)
    write_i32_be(out, 0)
    return len(out)


def end_sized(out: BytesWriter, start: i64) -> None:
    """Fill in the length of everything that has been written since `begin_sized`."""
    size: i64 = i64(len(out)) - start
    while size > 0:
        start -= 1
        out[start] = u8(size & 0xFF)
        size >>= 8


def _write_value(out: BytesWriter, value: object) -> None:
    """Write a value's type code and its encoding."""
    if isinstance(value, str):
        write_sized(out, b"S", value.encode())
    elif isinstance(value, bool):
        out.append(BOOL)
        out.append(1 if value else 0)
    elif isinstance(value, int):
        if not INT64_MIN <= value <= INT64_MAX:
            raise ValueError(f"{value} is out of the range of 64-bit integers")
        out.append(LONG)
        write_i64_be(out, value)
    elif value is None:
        out.append(VOID)
    elif isinstance(value, dict):
        out.append(TABLE)
        out.write(encode_table(value))
    elif isinstance(value, list):
        out.append(ARRAY)
        out.write(_encode_array(value))
    elif isinstance(value, float):
        out.append(DOUBLE)
        write_f64_be(out, value)
    elif isinstance(value, datetime):
        out.append(TIMESTAMP)
        write_i64_be(out, unix_seconds(value))
    elif isinstance(value, LateTimestamp):
        out.append(TIMESTAMP)
        out.write(value.seconds.to_bytes(8, "big"))
    elif isinstance(value, bytearray):
        out.append(BINARY)
        out.write(_length_prefixed(bytes(value)))
    elif isinstance(value, bytes):
        out.append(LONG_STRING)
        out.write(_length_prefixed(value))
    elif isinstance(value, Decimal):
        _write_decimal(out, value)
    else:
        raise TypeError(f"a table cannot hold a {type(value).__name__}")


def _write_decimal(out: BytesWriter, value: Decimal) -> None:
    """Write a decimal as a 1-byte scale and a signed 32-bit mantissa."""
    sign, digits, exponent = value.as_tuple()
    if not isinstance(exponent, int):
        raise ValueError(f"a table cannot hold the decimal {value}")
    mantissa = 0
    for digit in digits:
        mantissa = mantissa * 10 + digit
    if exponent > 0:
        mantissa *= 10**exponent
        exponent = 0
    if sign:
        mantissa = -mantissa
    if exponent < -255 or not INT32_MIN <= mantissa <= INT32_MAX:
        raise ValueError(f"a table cannot hold the decimal {value}")
    out.append(DECIMAL)
    out.append(-exponent)
    write_i32_be(out, i32(mantissa))


def unix_seconds(moment: datetime) -> int:
    """Return the Unix time in whole seconds. A naive datetime is treated as UTC."""
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    return (moment - EPOCH) // SECOND


def as_int(value: object) -> int:
    """Narrow a value of a table that this program has encoded."""
    assert isinstance(value, int), value
    return value
