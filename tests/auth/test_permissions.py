"""Permission patterns as RabbitMQ matches them."""

import pytest

from amqbroker.auth.permissions import (
    CONFIGURE,
    EXCHANGE,
    QUEUE,
    READ,
    WRITE,
    NamePattern,
    Permissions,
    permission_error,
    permission_resource_name,
)


@pytest.mark.parametrize(
    ("pattern", "name", "matches"),
    [
        (".*", "anything\nat all", True),
        (".*", "", True),
        ("", "a", False),
        ("", "", False),
        ("^a$", "a", True),
        ("^a$", "ab", False),
        ("b", "abc", True),
        ("^(logs|amq\\.gen)", "amq.gen-1", True),
        ("^(logs|amq\\.gen)", "my.logs", False),
    ],
)
def test_patterns_are_unanchored_and_an_empty_one_matches_nothing(
    pattern: str, name: str, matches: bool
) -> None:
    assert NamePattern(pattern).matches(name) is matches


def test_an_invalid_pattern_raises_value_error() -> None:
    with pytest.raises(ValueError, match=r"bad permission pattern '\('"):
        NamePattern("(")


def test_each_permission_has_its_own_pattern() -> None:
    permissions = Permissions("^c", "^w", "^r")
    table = {
        (permission, name): permissions.allow(permission, name)
        for permission in (CONFIGURE, WRITE, READ)
        for name in ("c", "w", "r")
    }
    assert [pair for pair, allowed in table.items() if allowed] == [
        (CONFIGURE, "c"),
        (WRITE, "w"),
        (READ, "r"),
    ]


def test_the_default_exchange_is_checked_as_amq_default() -> None:
    assert permission_resource_name(EXCHANGE, "") == "amq.default"
    assert permission_resource_name(EXCHANGE, "x") == "x"
    assert permission_resource_name(QUEUE, "") == ""


def test_the_access_refused_text_matches_rabbitmq() -> None:
    assert permission_error(WRITE, EXCHANGE, "", "/", "u").reply_text == (
        "ACCESS_REFUSED - write access to exchange 'amq.default' in vhost '/' refused for user 'u'"
    )
    assert permission_error(CONFIGURE, QUEUE, "q", "v", "u").reply_text == (
        "ACCESS_REFUSED - configure access to queue 'q' in vhost 'v' refused for user 'u'"
    )
