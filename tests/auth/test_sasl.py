"""Parsing of valid and malformed PLAIN and AMQPLAIN responses."""

from collections.abc import Mapping

import pytest

from amqbroker.auth.sasl import (
    AMQPLAIN,
    PLAIN,
    offered_mechanisms,
    read_amqplain,
    read_plain,
    read_response,
)
from amqbroker.errors import SYNTAX_ERROR, ConnectionException


def no_table(octets: bytes) -> Mapping[str, object]:
    raise AssertionError(f"PLAIN has no table: {octets!r}")


@pytest.mark.parametrize(
    ("response", "user", "password"),
    [
        (b"\x00guest\x00secret", "guest", b"secret"),
        (b"\x00guest\x00", "guest", b""),
        (b"\x00\x00", "", b""),
        ("\x00\u00e9\x00\u00e9".encode(), "\u00e9", "\u00e9".encode()),
        (b"\x00guest\x00\xff\xfe", "guest", b"\xff\xfe"),
        (b"\x00\xff\x00p", "\ufffd", b"p"),
    ],
)
def test_plain_yields_the_user_and_password(response: bytes, user: str, password: bytes) -> None:
    found = read_response(PLAIN, response, no_table)
    assert (found.user, found.password) == (user, password)


@pytest.mark.parametrize(
    "response",
    [
        b"",
        b"\x00",
        b"guest\x00secret",
        b"\x00guest",
        b"admin\x00guest\x00p",
        b"\x00guest\x00a\x00b",
    ],
)
def test_a_malformed_plain_response_is_a_syntax_error(response: bytes) -> None:
    with pytest.raises(ConnectionException) as caught:
        read_plain(response)
    assert caught.value.code == SYNTAX_ERROR


def test_amqplain_is_decoded_as_a_table_without_a_length_prefix() -> None:
    seen = []

    def decode(octets: bytes) -> Mapping[str, object]:
        seen.append(octets)
        return {"LOGIN": "guest", "PASSWORD": "secret", "more": 1}

    found = read_response(AMQPLAIN, b"entries", decode)
    assert seen == [b"\x00\x00\x00\x07entries"]
    assert (found.user, found.password) == ("guest", b"secret")


def test_amqplain_accepts_non_utf_8_credentials() -> None:
    found = read_amqplain({"LOGIN": b"\xff", "PASSWORD": b"\xfe"})
    assert (found.user, found.password) == ("\ufffd", b"\xfe")


@pytest.mark.parametrize(
    "table",
    [
        {},
        {"LOGIN": "a"},
        {"PASSWORD": "a"},
        {"LOGIN": 1, "PASSWORD": "a"},
        {"LOGIN": "a", "PASSWORD": None},
    ],
)
def test_amqplain_without_a_login_or_password_is_refused(table: dict[str, object]) -> None:
    with pytest.raises(ConnectionException, match="missing LOGIN or PASSWORD"):
        read_amqplain(table)


def test_external_is_offered_only_with_a_client_certificate() -> None:
    mechanisms = ("EXTERNAL", "PLAIN")
    assert offered_mechanisms(mechanisms, True) == ["EXTERNAL", "PLAIN"]
    assert offered_mechanisms(mechanisms, False) == ["PLAIN"]
