"""Converts AMQP field values to JSON for listings, definitions and displayed messages.

JSON has fewer types than AMQP. As in RabbitMQ's HTTP API, a byte string that is not UTF-8 becomes
labelled base64, a timestamp becomes a number of seconds, and a decimal becomes a float. Values
that come from JSON get the types that a client library would choose.

Source: RabbitMQ's `rabbit_misc:amqp_table`, `rabbit_mgmt_format:amqp_table`.
"""

import math
from base64 import b64encode
from collections.abc import Mapping
from datetime import datetime
from decimal import Decimal
from typing import Final

from amqbroker.exchanges.base import Table
from amqbroker.message import LateTimestamp
from amqbroker.wire.properties import SHORT_STRING_MAX

INT_MIN: Final = -(2**63)
INT_MAX: Final = 2**63 - 1
# The maximum nesting depth of a value, the same as for field tables that clients send.
DEPTH_MAX: Final = 64
# The arguments and policy keys whose values are used as names or routing keys.
NAME_KEYS: Final = ("alternate-exchange", "dead-letter-exchange", "dead-letter-routing-key")


def to_json(value: object) -> object:
    """Convert a field value to a JSON-compatible value."""
    if value is None or isinstance(value, (str, int)):
        return value
    if isinstance(value, dict):
        return {str(name): to_json(item) for name, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [to_json(item) for item in value]
    if isinstance(value, (bytes, bytearray)):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return f"Not UTF-8, base64 is: {b64encode(value).decode()}"
    if isinstance(value, datetime):
        return int(value.timestamp())
    if isinstance(value, LateTimestamp):
        return value.seconds
    if isinstance(value, Decimal):
        return float(value)
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)
    return value


def table_to_json(table: Table) -> dict[str, object]:
    """Convert a field table to a JSON-compatible dict."""
    return {name: to_json(item) for name, item in table.items()}


def arguments_error(table: dict[str, object], path: str) -> str:
    """Return why a JSON object is no valid table of arguments, or "" if it is one."""
    if problem := field_value_error(table, path):
        return f"{problem[0]}: {problem[1]}"
    key = overlong_name(table)
    return key and f"{path}.{key}: longer than {SHORT_STRING_MAX} bytes"


def overlong_name(table: Mapping[str, object]) -> str:
    """Return the first key whose value is too long for the name that it stands for, or ""."""
    for key, value in table.items():
        is_name = key.removeprefix("x-") in NAME_KEYS and isinstance(value, str)
        if is_name and len(str(value).encode("utf-8", "surrogateescape")) > SHORT_STRING_MAX:
            return key
    return ""


def field_value_error(value: object, path: str, depth: int = 0) -> tuple[str, str] | None:
    """Return the path and reason if a JSON value is not a valid field value, or else None."""
    if depth > DEPTH_MAX:
        return path, f"nested deeper than {DEPTH_MAX} levels"
    if isinstance(value, int) and not isinstance(value, bool) and not INT_MIN <= value <= INT_MAX:
        return path, "not a 64-bit integer"
    if isinstance(value, dict):
        for name, item in value.items():
            if len(name.encode("utf-8", "surrogateescape")) > SHORT_STRING_MAX:
                return path, f"a field name is longer than {SHORT_STRING_MAX} bytes"
            found = field_value_error(item, f"{path}.{name}", depth + 1)
            if found is not None:
                return found
    if isinstance(value, list):
        for index, item in enumerate(value):
            found = field_value_error(item, f"{path}[{index}]", depth + 1)
            if found is not None:
                return found
    return None
