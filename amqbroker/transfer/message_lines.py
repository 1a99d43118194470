"""The JSON Lines format of `ctl export_messages`, which docs/MESSAGES.md specifies.

    {"exchange":"","routing_key":"q","properties":{"headers":{"n":1,"at":{"$timestamp":5}}},
     "payload":"text","payload_encoding":"string"}

Writing and reading a message reproduces its bytes, also after a pass through `jq`. That program
keeps numbers as doubles, prints 2.0 as 2, and has no NaN, no invalid UTF-8 and no repeated keys. A
header value is therefore plain JSON only if it survives all that, and is otherwise an object whose
only key names its type.

The reader also takes the messages that `get`, `peek` and `tail` show, also those of RabbitMQ.
They have further fields, plain header values only, and possibly a truncated body.
"""

import json
import struct
from binascii import a2b_base64, b2a_base64
from decimal import Decimal
from math import isfinite
from typing import Any, Final, TextIO, final

import msgspec
from librt.strings import BytesWriter, read_f64_be, read_i32_be, write_i32_be, write_i64_be
from mypy_extensions import i32, i64

from amqbroker.message import Message
from amqbroker.transfer.json_values import FIELDS_BYTES_MAX, FIELDS_ERROR, JsonValues
from amqbroker.transfer.packed_messages import pack_prefix, packed_size, unpack_at
from amqbroker.wire import properties, tables
from amqbroker.wire.frames import CLASS_BASIC
from amqbroker.wire.tables import begin_sized, checked_value_end, end_sized, write_sized

FIELDS: Final = ("exchange", "routing_key", "properties", "payload", "payload_encoding")
# The type code and the struct format of each type of number.
NUMBER_TYPES: Final[dict[str, tuple[int, str]]] = {
    "$int8": (tables.SIGNED_BYTE, ">b"),
    "$uint8": (tables.UNSIGNED_BYTE, ">B"),
    "$int16": (tables.SHORT, ">h"),
    "$uint16": (tables.UNSIGNED_SHORT, ">H"),
    "$int32": (tables.SIGNED_INT, ">i"),
    "$uint32": (tables.UNSIGNED_INT, ">I"),
    "$int64": (tables.LONG, ">q"),
    "$timestamp": (tables.TIMESTAMP, ">Q"),
    "$float": (tables.FLOAT, ">f"),
    "$double": (tables.DOUBLE, ">d"),
}
TAG_BY_CODE: Final = {pair[0]: tag for tag, pair in NUMBER_TYPES.items()}
# A byte array, and a string that is not UTF-8, in base64.
BYTES: Final = "$bytes"
STRING: Final = "$string"
DECIMAL: Final = "$decimal"
# A table as a list of [name, value] pairs.
TABLE: Final = "$table"
# A type code and a value in base64, for the rare encodings that no other form reproduces.
RAW: Final = "$raw"
# The largest integer that a double represents along with all smaller ones.
EXACT_MAX: Final = 1 << 53
# Deeper values are raw. As pairs, each level takes five of the 256 that jq can parse.
DEPTH_MAX: Final = 40
# The size after which a batch ends.
BATCH_BYTES: Final = 1024 * 1024
# A line may have this size, or twice that of the broker's largest body.
LINE_BYTES_MAX: Final = 256 * 1024 * 1024
# Escapes take up to six bytes. A body of this size is in base64 if they would make it much longer.
LONG_BODY_BYTES: Final = 16 * 1024 * 1024
TOO_DEEP: Final = f"nested too deeply: the limit for a header is {tables.DEPTH_MAX} levels"
# How `get` shows a string that is not UTF-8.
NOT_UTF_8: Final = "Not UTF-8, base64 is: "

_ENCODER: Final = msgspec.json.Encoder()
_DECODER: Final = msgspec.json.Decoder()
_PAYLOAD_DECODER: Final[Any] = msgspec.json.Decoder(
    msgspec.defstruct("Payload", [("payload", msgspec.Raw, msgspec.Raw())])
)
_UNESCAPED: Final = bytes([code for code in range(32, 256) if code not in b'"\\'])


# Writing.


def lines_of(packed: bytes) -> bytes:
    """Return packed messages as lines. Their headers must be valid, but may be unescaped."""
    lines: list[object] = []
    position: i64 = 0
    encoded, decoded = b"", _EMPTY
    while position < i64(len(packed)):
        message = unpack_at(packed, position)
        position += packed_size(message)
        own = message.header[properties.FLAGS_OFFSET :]
        if own != encoded:
            encoded, decoded = own, _properties_json(message.header)
        lines.append(_message_json(message, decoded))
    return _ENCODER.encode_lines(lines)


_EMPTY: Final[dict[str, object]] = {}


def _message_json(message: Message, decoded: dict[str, object]) -> dict[str, object]:
    end: i64 = 1 + i64(message.address[0])
    payload, encoding = _as_text(message.body), "string"
    if payload is None:
        payload, encoding = _base64(message.body), "base64"
    return {
        "exchange": _string_json(message.address[1:end]),
        "routing_key": _string_json(message.address[end + 1 :]),
        "properties": decoded,
        "payload": payload,
        "payload_encoding": encoding,
    }


def _as_text(body: bytes) -> str | None:
    if len(body) > LONG_BODY_BYTES:
        escaped = body.translate(None, _UNESCAPED)
        # These take two bytes, and the others six.
        added = len(escaped) + 4 * len(escaped.translate(None, b'"\\\b\f\n\r\t'))
        if added > len(body) * 3 // 4:
            return None
    try:
        return body.decode()
    except UnicodeDecodeError:
        return None


def _properties_json(header: bytes) -> dict[str, object]:
    found: dict[str, object] = {}
    flags = properties.flags_of(header)
    start: i64 = properties.PROPERTIES_OFFSET
    for name, flag in properties.FLAGS.items():
        if flags & flag == 0:
            continue
        end: i64 = start + 1
        if flag == properties.HEADERS:
            end = start + 4 + i64(read_i32_be(header, start))
            found[name] = _table_json(header, start + 4, end, 0)
        elif flag == properties.TIMESTAMP:
            end = start + 8
            found[name] = _exact(int.from_bytes(header[start:end], "big"))
        elif flag & properties.ONE_BYTE_FLAGS != 0:
            found[name] = header[start]
        else:
            end += i64(header[start])
            found[name] = _string_json(header[start + 1 : end])
        start = end
    return found


def _table_json(data: bytes, position: i64, end: i64, depth: i64) -> object:
    pairs: list[tuple[object, object]] = []
    table: dict[str, object] = {}
    while position < end:
        start: i64 = position + 1 + i64(data[position])
        name = _string_json(data[position + 1 : start])
        position = checked_value_end(data, start)
        value = _value_json(data, start, position, depth)
        pairs.append((name, value))
        if isinstance(name, str):
            table[name] = value
    return table if len(table) == len(pairs) and not _tag_of(table) else {TABLE: pairs}


def _value_json(data: bytes, start: i64, end: i64, depth: i64) -> object:
    """Convert the value whose type code is at `start`."""
    code = data[start]
    if code == tables.LONG_STRING:
        return _string_json(data[start + 5 : end])
    if code == tables.SIGNED_INT:
        return int(read_i32_be(data, start + 1))
    if code == tables.VOID:
        return None
    if code == tables.BOOL and data[start + 1] <= 1:
        return data[start + 1] == 1
    if code == tables.BINARY:
        return {BYTES: _base64(data[start + 5 : end])}
    if code == tables.TABLE and depth < DEPTH_MAX:
        return _table_json(data, start + 5, end, depth + 1)
    if code == tables.ARRAY and depth < DEPTH_MAX:
        items: list[object] = []
        position: i64 = start + 5
        while position < end:
            item_end = checked_value_end(data, position)
            items.append(_value_json(data, position, item_end, depth + 1))
            position = item_end
        return items
    if code == tables.DECIMAL:
        return {DECIMAL: str(tables.decode_checked_value(data, start))}
    if code == tables.DOUBLE:
        double = read_f64_be(data, start + 1)
        if isfinite(double) and not double.is_integer():
            return double
    number = _number_json(code, data[start + 1 : end]) if code in TAG_BY_CODE else None
    return {RAW: _base64(data[start:end])} if number is None else number


def _number_json(code: int, encoded: bytes) -> object:
    """Convert a number. Return None for a NaN whose bits would change."""
    tag = TAG_BY_CODE[code]
    layout = NUMBER_TYPES[tag][1]
    number: object = struct.unpack(layout, encoded)[0]
    if not isinstance(number, int):
        text = repr(number)
        return {tag: text} if struct.pack(layout, float(text)) == encoded else None
    if code == tables.LONG and abs(number) <= EXACT_MAX and not _is_int32(number):
        return number
    return {tag: _exact(number)}


def _is_int32(number: int) -> bool:
    return tables.INT32_MIN <= number <= tables.INT32_MAX


def _exact(number: int) -> object:
    return number if abs(number) <= EXACT_MAX else str(number)


def _string_json(raw: bytes) -> object:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return {STRING: _base64(raw)}


def _base64(raw: bytes) -> str:
    return b2a_base64(raw, newline=False).decode()


def _tag_of(table: dict[str, object]) -> str:
    """Return the type that an object names, or "" if it is a table."""
    if len(table) == 1:
        for name in table:
            if name.startswith("$"):
                return name
    return ""


# Reading.


@final
class Batch:
    """The packed messages of consecutive lines. `error` is about the line that follows them."""

    def __init__(self) -> None:
        self.packed = b""
        self.line_numbers: list[int] = []
        self.error = ""


@final
class LineReader:
    """Reads the messages from the line `first_number` onward. In an array, each is one line."""

    def __init__(
        self, file: TextIO, queue: str, first_number: int, body_bytes_max: int = 0
    ) -> None:
        """A message without a routing key gets the name of `queue`."""
        # The number of the last line that was read.
        self.number = 0
        self.is_done = False
        self._values = JsonValues(file, max(LINE_BYTES_MAX, 2 * body_bytes_max))
        self._texts = self._values.texts()
        self._queue = queue
        self._first_number = first_number

    def unit(self) -> str:
        """Return the noun for what `number` counts."""
        return "line" if self._values.has_lines else "message"

    def next_batch(self) -> Batch:
        """Read about BATCH_BYTES. An invalid line is the last one."""
        batch, size = Batch(), 0
        pieces: list[bytes] = []
        while size < BATCH_BYTES:
            self.number += 1
            try:
                text = next(self._texts, None)
                if text is None:
                    self.number -= 1
                    break
                if not text or self.number < self._first_number:
                    continue
                prefix, body = _encode_message(_parse(text), self._queue)
            except ValueError as error:
                is_surrogate = isinstance(error, UnicodeEncodeError)
                batch.error = (
                    "a string has half of a surrogate pair" if is_surrogate else str(error)
                )
                break
            pieces += [prefix, body]
            size += len(prefix) + len(body)
            batch.line_numbers.append(self.number)
        self.is_done = size < BATCH_BYTES
        batch.packed = b"".join(pieces)
        return batch


def _parse(text: str | bytearray) -> dict[str, object]:
    try:
        if len(text) > FIELDS_BYTES_MAX:
            _check_fields_size(text)
        found = _decode(text)
    except (UnicodeError, msgspec.DecodeError, json.JSONDecodeError) as error:
        raise ValueError(_why_not_json(text, error)) from None
    except RecursionError:
        raise ValueError(f"it is {TOO_DEEP}") from None
    if not isinstance(found, dict):
        raise ValueError("each line must be one JSON object, as `export_messages` writes it")
    if not isinstance(text, str):
        # A large body has enough other copies.
        text.clear()
    return found


def _decode(text: str | bytearray) -> object:
    try:
        return _DECODER.decode(text)
    except msgspec.DecodeError as error:
        # `get` shows the bytes of a name that are not UTF-8 as lone surrogates.
        if "surrogate" not in str(error):
            raise
    return json.loads(text)


def _check_fields_size(text: str | bytearray) -> None:
    if len(text) - len(_PAYLOAD_DECODER.decode(text).payload) > FIELDS_BYTES_MAX:
        raise ValueError(FIELDS_ERROR)


def _why_not_json(text: str | bytearray, error: Exception) -> str:
    if text[:1] in ("\x1f", b"\x1f"):
        return "it is compressed: pipe the file in through `zcat`"
    if isinstance(error, UnicodeError):
        return "it is not UTF-8 text: save the file as UTF-8"
    if text == "Message 1\n":
        return "it is not JSON: save messages with --json"
    cause = "" if text[-1:] in ("\n", b"\n", b"}") else ", so the file may be truncated"
    return f"it is not valid JSON{cause}: {error}"


def _encode_message(fields: dict[str, object], queue: str) -> tuple[bytes, bytes]:
    """Return a packed message in two parts, of which the second is the body. Raises ValueError."""
    given = fields.get("properties")
    if "payload_bytes" in fields or "redelivered" in fields:
        given = _shown_properties(given)
    else:
        for name in fields:
            if name not in FIELDS:
                raise ValueError(f"unknown field '{name[:64]}': the fields are {', '.join(FIELDS)}")
    payload, encoding = fields.pop("payload", None), fields.get("payload_encoding", "string")
    if not isinstance(payload, str):
        raise ValueError("'payload' must be a string; in jq, `tojson` makes one of a JSON value")
    if encoding not in ("string", "base64"):
        raise ValueError('\'payload_encoding\' must be "string" or "base64"')
    body = payload.encode() if encoding == "string" else _from_base64(payload, "payload")
    size = fields.get("payload_bytes", len(body))
    if size != len(body) and size != str(len(body)):
        raise ValueError(
            f"the body is truncated or was edited: it has {len(body):,} bytes, but 'payload_bytes' "
            f"is {str(size)[:64]}. Save whole bodies with `export_messages`, or "
            "correct that field after an edit"
        )
    address = _short_string(fields.get("exchange", ""), "exchange")
    address += _short_string(fields.get("routing_key", queue), "routing_key")
    return pack_prefix(address, _header(given, len(body)), len(body)), body


def _shown_properties(given: object) -> object:
    """Convert the properties that `get` shows to those of an export."""
    if not isinstance(given, dict):
        return given
    headers = given.get("headers")
    deaths = headers.get("x-death") if isinstance(headers, dict) else None
    converted = {name: _shown_value(value, -1) for name, value in given.items()}
    if isinstance(deaths, list):
        # Clients rely on the types that a broker gives these fields.
        _restore_death_types(converted["headers"])
    return converted


def _restore_death_types(headers: Any) -> None:
    for death in headers["x-death"]:
        for name, tag in ("count", "$int64"), ("time", "$timestamp"):
            if isinstance(death, dict) and type(death.get(name)) is int and death[name] >= 0:
                death[name] = {tag: death[name]}


def _shown_value(value: object, depth: int) -> object:
    if isinstance(value, str) and value.startswith(NOT_UTF_8):
        return {STRING: value.removeprefix(NOT_UTF_8)}
    if depth > tables.DEPTH_MAX:
        return value
    if isinstance(value, list):
        return [_shown_value(item, depth + 1) for item in value]
    if not isinstance(value, dict):
        return value
    table = {name: _shown_value(item, depth + 1) for name, item in value.items()}
    return {TABLE: [[name, item] for name, item in table.items()]} if _tag_of(table) else table


def _header(given: object, body_bytes: int) -> bytes:
    # RabbitMQ and PHP write an empty object as [].
    if given is None or given == []:
        given = _EMPTY
    if not isinstance(given, dict):
        raise ValueError("'properties' must be an object")
    flags: i64 = 0
    for name, value in given.items():
        if name not in properties.FLAGS:
            raise ValueError(f"unknown property '{name[:64]}': use {', '.join(properties.FLAGS)}")
        if value is not None:
            flags |= properties.FLAGS[name]
    out = BytesWriter()
    write_i32_be(out, CLASS_BASIC << 16)
    write_i64_be(out, body_bytes)
    out.append(int(flags >> 8))
    out.append(int(flags & 0xFF))
    for name, flag in properties.FLAGS.items():
        if flags & flag == 0:
            continue
        value = given[name]
        if flag == properties.HEADERS:
            value = _EMPTY if value == [] else value
            if not isinstance(value, dict) or _tag_of(value) not in ("", TABLE):
                raise ValueError(f"'headers' must be an object of names and values, or a {TABLE}")
            _write_table(out, b"", value, name, 0)
        elif flag & properties.NON_STRING_FLAGS != 0:
            out.write(_pack(">Q" if flag == properties.TIMESTAMP else ">B", value, name))
        else:
            out.write(_short_string(value, name))
    return out.getvalue()


def _write_table(
    out: BytesWriter, prefix: bytes, table: dict[str, object], name: str, depth: int
) -> None:
    start = begin_sized(out, prefix)
    if _tag_of(table):
        pairs = table[TABLE]
        for pair in pairs if isinstance(pairs, list) else [None]:
            if not isinstance(pair, list) or len(pair) != 2:
                raise ValueError(f"the {TABLE} of '{name}' must be a list of [name, value] pairs")
            out.write(_short_string(pair[0], name))
            _write_value(out, pair[1], str(pair[0]), depth)
    else:
        for key, value in table.items():
            out.write(_short_string(key, key))
            _write_value(out, value, key, depth)
    end_sized(out, start)


def _write_value(out: BytesWriter, value: object, name: str, depth: int) -> None:
    """Write a type code and a value. `name` is that of the header, for errors."""
    if depth > tables.DEPTH_MAX:
        raise ValueError(f"'{name}' is {TOO_DEEP}")
    if isinstance(value, str):
        write_sized(out, b"S", value.encode())
    elif value is None:
        out.append(tables.VOID)
    elif isinstance(value, bool):
        out.write(b"t\1" if value else b"t\0")
    elif isinstance(value, int):
        if _is_int32(value):
            out.append(tables.SIGNED_INT)
            write_i32_be(out, i32(value))
        else:
            out.write(b"l" + _pack(">q", value, name))
    elif isinstance(value, list):
        start = begin_sized(out, b"A")
        for item in value:
            _write_value(out, item, name, depth + 1)
        end_sized(out, start)
    elif not isinstance(value, dict):
        out.write(b"d" + _pack(">d", value, name))
    elif (tag := _tag_of(value)) in ("", TABLE):
        _write_table(out, b"F", value, name, depth + 1)
    else:
        _write_typed(out, tag, value[tag], name)


def _write_typed(out: BytesWriter, tag: str, value: object, name: str) -> None:
    if tag in NUMBER_TYPES:
        code, layout = NUMBER_TYPES[tag]
        out.append(code)
        out.write(_pack(layout, value, name))
    elif tag in (BYTES, STRING):
        write_sized(out, b"x" if tag == BYTES else b"S", _from_base64(value, name))
    elif tag == RAW:
        raw = _from_base64(value, name)
        # The broker checks the contents of a container.
        if not raw or checked_value_end(raw + bytes(4), 0) != len(raw):
            raise ValueError(f"the {RAW} value of '{name}' is not one AMQP field value")
        out.write(raw)
    elif tag == DECIMAL:
        try:
            number = Decimal(str(value))
            if not number.is_finite() or number.adjusted() > 9:
                raise OverflowError
            # This is a table with one entry, whose name is empty.
            out.write(tables.encode_table({"": number})[5:])
        except ArithmeticError, ValueError:
            raise ValueError(f"'{name}' is not a decimal with a mantissa of 32 bits") from None
    else:
        known = ", ".join([*NUMBER_TYPES, DECIMAL, BYTES, STRING, TABLE, RAW])
        raise ValueError(f"'{name}' has the unknown type '{tag[:64]}': use {known}")


def _pack(layout: str, value: object, name: str) -> bytes:
    """Encode a number, which may be written as a string."""
    try:
        if isinstance(value, str) and layout in (">f", ">d"):
            return struct.pack(layout, float(value))
        if isinstance(value, float) and layout not in (">f", ">d") and abs(value) <= EXACT_MAX:
            # Tools such as pandas write 2 as 2.0.
            return struct.pack(layout, int(value) if value.is_integer() else value)
        if not isinstance(value, bool):
            return struct.pack(layout, int(value) if isinstance(value, str) else value)
    except ValueError, OverflowError, struct.error:
        pass
    raise ValueError(
        f"'{name}' cannot be {_ENCODER.encode(value)[:64].decode(errors='ignore')}: "
        "it is not a number in the range of its type"
    )


def _short_string(value: object, name: str) -> bytes:
    if isinstance(value, str):
        raw = value.encode("utf-8", "surrogateescape")
    elif isinstance(value, dict) and _tag_of(value) == STRING:
        raw = _from_base64(value[STRING], name)
    else:
        raise ValueError(f"'{name}' must be a string")
    if len(raw) > properties.SHORT_STRING_MAX:
        raise ValueError(f"'{name[:64]}' is longer than {properties.SHORT_STRING_MAX} bytes")
    return _LENGTHS[len(raw)] + raw


_LENGTHS: Final = [bytes([length]) for length in range(256)]


def _from_base64(value: object, name: str) -> bytes:
    try:
        if isinstance(value, str):
            # The `base64` command wraps its output.
            return a2b_base64(value.replace("\n", ""), strict_mode=True)
    except ValueError:
        pass
    raise ValueError(f"'{name}' is not valid base64")
