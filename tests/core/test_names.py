"""Server-generated names, and resource names in error messages."""

import re
from random import Random

import pytest

from amqbroker.core.definitions.encoding import encode_short_string
from amqbroker.core.names import (
    REPLY_PREFIX,
    REPLY_QUEUE,
    exchange_resource,
    generate_name,
    is_reply_address,
    queue_resource,
    strip_line_ends,
)


def test_generated_names_have_22_url_safe_characters_and_follow_the_seed() -> None:
    names = [generate_name("amq.gen", Random(seed)) for seed in range(200)]
    assert len(set(names)) == 200
    assert all(re.fullmatch(r"amq\.gen-[A-Za-z0-9_-]{22}", name) for name in names)
    assert generate_name("amq.gen", Random(7)) == names[7]


def test_resource_descriptions_name_the_resource_and_its_vhost() -> None:
    assert queue_resource("q", "/") == "queue 'q' in vhost '/'"
    assert exchange_resource("", "v") == "exchange '' in vhost 'v'"


def test_strip_line_ends_removes_every_cr_and_lf() -> None:
    assert strip_line_ends("\r\na\nb\r") == "ab"
    assert strip_line_ends("\r\n") == ""


@pytest.mark.parametrize(
    ("exchange", "key", "found"),
    [
        ("", REPLY_PREFIX + "g-abc", True),
        ("", REPLY_PREFIX, True),
        ("", REPLY_QUEUE, False),
        ("", "", False),
        ("", "q", False),
        ("x", REPLY_PREFIX + "g-abc", False),
        ("", "x" + REPLY_PREFIX + "g-abc", False),
    ],
)
def test_direct_reply_addresses_are_recognised(exchange: str, key: str, found: bool) -> None:
    assert is_reply_address(encode_short_string(exchange) + encode_short_string(key)) is found
