"""Suggestions for misspelled words."""

from amqbroker.text.spelling import did_you_mean

KNOWN = ("max-length", "max-length-bytes", "expires")


def test_only_a_close_match_is_suggested() -> None:
    assert did_you_mean("max-lenght", KNOWN) == "; did you mean 'max-length'?"
    assert did_you_mean("max-lenght", KNOWN, 0.99) == ""
    assert did_you_mean("colour", KNOWN) == ""
