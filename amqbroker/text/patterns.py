"""Regular expressions for permissions and policies, with RabbitMQ's (PCRE) semantics.

Patterns match Unicode characters here, whereas RabbitMQ matches bytes. In both, `\\w`, `\\d` and
`[[:alpha:]]` match only ASCII. As in RabbitMQ, a search that exceeds the step limit counts as no
match.
"""

import re
from collections.abc import Callable
from typing import Final, final

# A pattern that never matches.
MATCH_NOTHING: Final = "(?!)"

# About three milliseconds of matching. Names are at most 255 bytes, so reasonable patterns need
# only a few hundred steps.
STEPS_MAX: Final = 100_000
_STEP_LIMIT_PREFIX: Final = f"(*LIMIT_MATCH={STEPS_MAX})"

# Matches simple patterns, which are the most common. Python's `re` gives them the same meaning as
# PCRE and is several times faster.
_LITERALS: Final = r"(?:[\w/: -]|\\[.-])*"
_SIMPLE_PATTERN: Final = re.compile(rf"\^?{_LITERALS}(?:\.\*{_LITERALS})?\$?", re.ASCII)

# Matches the constructs that RabbitMQ's PCRE and our PCRE2 interpret differently. It also matches
# quoted sections and other escapes, so that their contents are left unchanged.
_INCOMPATIBLE_SYNTAX: Final = re.compile(
    r"""\\Q.*?(?:\\E|\Z)
    | \\x\{ (?P<code>[0-9A-Fa-f]+) \}
    | (?P<class> \\[dDwWsShHvV] | \\[pP](?:\{[^}]*\}|.) | \[:\^?\w+:\] ) -
    | \\.""",
    re.VERBOSE | re.DOTALL,
)


class PatternError(ValueError):
    """An invalid pattern, with the reason and the character position."""

    def __init__(self, reason: str, position: int) -> None:
        super().__init__(f"{reason} at character {position}")
        self.reason = reason
        self.position = position


@final
class Pattern:
    """A compiled pattern. The constructor raises `PatternError` if the text is invalid."""

    def __init__(self, text: str) -> None:
        self._search: Callable[[str], object] = (
            re.compile(text).search if _SIMPLE_PATTERN.fullmatch(text) else _pcre_search(text)
        )

    def matches(self, name: str) -> bool:
        """Return whether the pattern matches anywhere in the name."""
        return self._search(name) is not None


def _pcre_search(text: str) -> Callable[[str], object]:
    # Imported lazily, because many brokers use only simple patterns.
    import pcre2

    try:
        pattern = pcre2.compile(
            _STEP_LIMIT_PREFIX + _INCOMPATIBLE_SYNTAX.sub(_to_pcre2_syntax, text),
            pcre2.ASCII,
            jit=False,
        )
    except pcre2.PatternError as error:
        reason = error.msg.partition("; ")[2]
        raise PatternError(reason, max(error.pos - len(_STEP_LIMIT_PREFIX), 0)) from None
    except UnicodeEncodeError as error:
        raise PatternError("invalid Unicode", error.start - len(_STEP_LIMIT_PREFIX)) from None

    def search(name: str) -> object:
        try:
            return pattern.search(name)
        except pcre2.LibraryError:
            return None
        except UnicodeEncodeError:
            return search(name.encode("utf-8", "surrogateescape").decode("utf-8", "replace"))

    return search


def _to_pcre2_syntax(found: re.Match[str]) -> str:
    if found["code"]:
        return f"\\o{{{int(found['code'], 16):o}}}"
    # A hyphen after a character class is a literal, not a range.
    return f"{found['class']}\\-" if found["class"] else found[0]
