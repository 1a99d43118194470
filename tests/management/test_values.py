"""Conversion between AMQP field values and JSON."""

import json
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from amqbroker.management.values import DEPTH_MAX, field_value_error, table_to_json, to_json


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ("text", "text"),
        (True, True),
        (7, 7),
        (2.5, 2.5),
        (None, None),
        (b"octets", "octets"),
        (bytearray(b"a\xff"), "Not UTF-8, base64 is: Yf8="),
        (datetime(2026, 1, 1, tzinfo=UTC), 1_767_225_600),
        (Decimal("1.5"), 1.5),
        (float("nan"), "nan"),
        ([b"a", {"b": b"c"}], ["a", {"b": "c"}]),
    ],
)
def test_every_field_value_converts_to_json(value: object, shown: object) -> None:
    assert to_json(value) == shown
    json.dumps(to_json(value), allow_nan=False)
    assert table_to_json({"key": value}) == {"key": shown}


def test_json_values_that_amqp_cannot_encode_are_reported_with_their_path() -> None:
    assert field_value_error({"a": [1, {"b": "c"}], "d": None}, "x") is None
    assert field_value_error({"a": [1, {"b": 2**63}]}, "x") == ("x.a[1].b", "not a 64-bit integer")
    assert field_value_error(-(2**63), "x") is None
    long_name = field_value_error({"é" * 128: 1}, "x")
    assert long_name is not None
    assert long_name[1].startswith("a field name is longer")
    deep: object = 1
    for _ in range(DEPTH_MAX + 1):
        deep = [deep]
    found = field_value_error(deep, "x")
    assert found is not None
    assert found[1] == "nested deeper than 64 levels"
