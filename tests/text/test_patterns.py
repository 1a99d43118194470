"""Regular expressions match as in RabbitMQ. Each case was checked with Erlang's `re:run`."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.text.patterns import _SIMPLE_PATTERN, Pattern, PatternError


@pytest.mark.parametrize(
    ("pattern", "found", "not_found"),
    [
        ("^[[:alpha:]]+$", "orders", "orders1"),
        ("^[[:alnum:]_.-]+$", "or-de.rs_1", "orders:1"),
        ("^[^[:digit:]]+$", "orders", "orders1"),
        ("^[[:^digit:]]+$", "orders", "orders1"),
        ("^[][:upper:]]+$", "A]B", "A[B"),
        ("^[^][:upper:]]+$", "a[b", "a]b"),
        ("^[[:punct:]]$", "[", "a"),
        ("^[:alp]+$", "pal:", "pal["),
        ("^[[:]+$", "[:", "a"),
        ("^[[:a]+$", "[:a", "b"),
        ("\\[:alpha:]$", "[:alpha:]", "alpha"),
        ("^[\\][:lower:]]+$", "a]", "A"),
        ("^orders\\z", "orders", "orders1"),
        ("^\\\\z$", "\\z", "z"),
        ("^\\w+$", "orders", "für"),
        ("^\\d+$", "12", "\u0661\u0662"),
        ("^[äöü]+$", "ü", "u"),
        ("^(?i)a", "Ab", "ba"),
        ("a(?i)b|c", "aB", "AB"),
        ("^(?:(?i)a)b$", "Ab", "aB"),
        ("^(?<n>a)\\k<n>$", "aa", "ab"),
        ("^(?P<n>a)(?P=n)$", "aa", "ab"),
        ("^\\p{L}+$", "orders", "orders1"),
        ("^\\p{Lu}\\P{Lu}", "Orders", "orders"),
        ("^a++b", "aab", "b"),
        ("^(?>a+)b", "aab", "b"),
        ("^(?!amq\\.).+", "orders", "amq.gen"),
        ("(?<=a|bc)d", "bcd", "cd"),
        ("^\\Qa.b\\E$", "a.b", "axb"),
        ("^\\Q\\d-\\E$", "\\d-", "1-"),
        ("^\\x{61}$", "a", "x{61}"),
        ("^\\x61\\\\x$", "a\\x", "a"),
        ("^[\\w-.]+$", "a-b.c", "a:b"),
        ("^[[:alpha:]-:]+$", "a-:", "a1"),
        ("^[\\p{L}-9]+$", "a-9", "a8"),
        ("^\\d-a", "1-a", "1a"),
        ("^\\h\\R?$", " ", "a"),
    ],
)
def test_patterns_match_as_in_rabbitmq(pattern: str, found: str, not_found: str) -> None:
    compiled = Pattern(pattern)
    assert compiled.matches(found)
    assert not compiled.matches(not_found)


def test_patterns_match_unicode_characters() -> None:
    assert Pattern("^.$").matches("ü")
    assert Pattern("^\\p{L}{3}$").matches("für")


@pytest.mark.parametrize(
    ("pattern", "reason", "position"),
    [
        ("[[:nope:]]", "unknown POSIX class name", 9),
        ("(", "missing closing parenthesis", 1),
        ("[[:alpha:]", "missing terminating ]", 10),
        ("a\\", "end of pattern", 2),
        ("a(\udcff)", "invalid Unicode", 2),
        ("(" * 1000 + ")" * 1000, "too deeply nested", 251),
    ],
)
def test_an_invalid_pattern_is_reported_with_its_position(
    pattern: str, reason: str, position: int
) -> None:
    with pytest.raises(PatternError, match=re.escape(reason)) as caught:
        Pattern(pattern)
    assert caught.value.position == position


@pytest.mark.parametrize(
    "pattern", ["(a+)+$", "^(a|aa)+$", "(x+x+)+y", "^(([a-z])+.)+[A-Z]([a-z])+$", ".*.*.*.*.*.*=$"]
)
def test_catastrophic_backtracking_counts_as_no_match(pattern: str) -> None:
    for letter in "ax":
        assert not Pattern(pattern).matches(letter * 254 + "!")


def test_a_name_with_invalid_unicode_can_be_matched() -> None:
    assert Pattern("^a.(b|c)$").matches("a\udcffb")
    assert not Pattern("^a.(b|c)$").matches("a\udcffd")


@given(st.text("aB0_/: -.*^$\\\n", max_size=8), st.text("aB0_/: -.*^$\\\n", max_size=8))
def test_the_fast_path_for_simple_patterns_agrees_with_pcre2(pattern: str, name: str) -> None:
    if _SIMPLE_PATTERN.fullmatch(pattern):
        assert Pattern(pattern).matches(name) == Pattern(f"(?:{pattern})").matches(name)
