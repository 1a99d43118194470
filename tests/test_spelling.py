"""Suggestions for misspelled words."""

from __future__ import annotations

from amqbroker.spelling import did_you_mean

KNOWN = ("max-length", "max-length-bytes", "expires")


def test_the_closest_word() -> None:
    assert did_you_mean("max-lenght", KNOWN) == "; did you mean 'max-length'?"
    assert did_you_mean("max-lenght", KNOWN, 0.99) == ""
    assert did_you_mean("colour", KNOWN) == ""
