"""Text is found in JSON bodies, and compressed bodies are recognized."""

import pytest

from amqbroker.transfer.body_text import is_compressed, spellings
from amqbroker.wire.properties import encode_header


@pytest.mark.parametrize(
    ("text", "others"),
    [
        ("plain", []),
        ("Müller", [r"M\u00fcller", r"M\u00FCller"]),
        ("😀", [r"\ud83d\ude00", r"\uD83D\uDE00"]),
        ('"é', [r"\"é", r"\"\u00e9", r"\"\u00E9"]),
        ("a/b", [r"a\/b"]),
    ],
)
def test_text_has_the_spellings_of_common_encoders(text, others):
    assert spellings(text) == [text, *others]


@pytest.mark.parametrize(
    ("properties", "expected"),
    [
        ({}, False),
        ({"content_encoding": "binary", "headers": {"compression": None}}, False),
        ({"content_encoding": "utf-8", "headers": {"topic": "compression"}}, False),
        ({"content_encoding": "utf-8", "headers": {"compression": "application/x-gzip"}}, True),
        ({"content_encoding": "gzip, UTF-8"}, True),
    ],
)
def test_compression_is_declared_by_a_header_or_a_property(properties, expected):
    assert is_compressed(encode_header(1, properties)) is expected
