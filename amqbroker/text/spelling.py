"""Spelling suggestions for error messages."""

from collections.abc import Iterable
from difflib import get_close_matches


def did_you_mean(word: str, known: Iterable[str], cutoff: float = 0.6) -> str:
    """Return a suffix such as `; did you mean 'max-length'?`, or "" if no known word is close.

    `cutoff` is the minimum similarity, from 0 to 1.
    """
    close = get_close_matches(word, known, 1, cutoff)
    return f"; did you mean '{close[0]}'?" if close else ""
