"""Parses the Erlang terms in advanced.config and enabled_plugins."""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

DEPTH_MAX: Final = 50

_TOKEN: Final = re.compile(
    r"""
      (?P<blank> \s+ | %.* )
    | (?P<string> "(?:[^"\\]|\\[\s\S])*+" | '(?:[^'\\]|\\[\s\S])*+' )
    | (?P<word> [a-z][\w@]* | [+-]?[0-9][0-9_]*(?:\.[0-9]+(?:[eE][+-]?[0-9]+)?)? )
    | (?P<mark> \#\{ | << | (?:/utf8\s*)?>> | => | [\s\S] )
    """,
    re.VERBOSE,
)
_CLOSERS: Final = {"[": "]", "{": "}", "#{": "}", "<<": ">>"}
_ESCAPES: Final = {"\\": "\\", '"': '"', "'": "'", ".": ".", "n": "\n", "t": "\t"}


class Term(NamedTuple):
    """A list (`[`), tuple (`{`) or map (`#{`) with items, or a scalar (no bracket) with text."""

    line: int
    bracket: str = ""
    text: str = ""
    items: tuple[Term, ...] = ()

    def is_pair(self) -> bool:
        """Return whether the term has the form `{name, Value}`."""
        return self.bracket == "{" and len(self.items) == 2 and not self.items[0].bracket


class TermError(Exception):
    """The text is not an Erlang term. The message does not quote it."""

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(reason)
        self.line = line


class _Token(NamedTuple):
    line: int
    kind: str
    text: str


def parse_list(text: str) -> tuple[Term, ...]:
    """Return the items of the list in a file, which may also be empty. Raises TermError."""
    tokens = [*_tokens(text)][::-1]
    if tokens[-1].kind == "end":
        return ()
    term = _term(tokens, 0)
    if term.bracket != "[":
        raise TermError(term.line, "expected a list")
    if tokens[-1].text != "." or tokens[-2].kind != "end":
        raise TermError(tokens[-1].line, "expected one list, followed by a period")
    return term.items


def _tokens(text: str) -> Iterator[_Token]:
    line = 1
    for match in _TOKEN.finditer(text):
        if match.lastgroup != "blank":
            yield _Token(line, str(match.lastgroup), match[0])
        line += match[0].count("\n")
    yield _Token(line, "end", "")


def _term(tokens: list[_Token], depth: int) -> Term:
    """Remove one term from `tokens`, which are in reverse order."""
    token = tokens.pop()
    if token.kind == "word":
        return Term(token.line, text=token.text)
    if token.kind == "string":
        return Term(token.line, text=_unquote(token))
    if token.text not in _CLOSERS or depth > DEPTH_MAX:
        raise TermError(token.line, "expected an atom, a number, a string, a list or a tuple")
    closer = _CLOSERS[token.text]
    items: list[Term] = []
    while tokens[-1].kind != "mark" or not tokens[-1].text.endswith(closer):
        if items and (separator := tokens.pop()).text not in (",", "=>"):
            raise TermError(separator.line, f"expected a comma or {closer}")
        items.append(_term(tokens, depth + 1))
    tokens.pop()
    if token.text == "<<" and len(items) <= 1:
        return items[0] if items else Term(token.line)
    return Term(token.line, token.text, items=tuple(items))


def _unquote(token: _Token) -> str:
    def unescape(match: re.Match[str]) -> str:
        if match[1] not in _ESCAPES:
            raise TermError(token.line, "a string has an escape sequence that is not supported")
        return _ESCAPES[match[1]]

    return re.sub(r"\\([\s\S])", unescape, token.text[1:-1])
