"""Parses the `key = value` format of rabbitmq.conf, as RabbitMQ's library Cuttlefish does.

Only single quotes quote a value, and three of them may enclose several lines. Outside of quotes,
`#` starts a comment, even in the middle of a word.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

_LINE: Final = re.compile(
    r"""
    [ \t]*+
    (?:
        (?P<key> (?:\\\.|[\w-])++ (?:\.(?:\\\.|[\w-])++)*+ ) [ \t]*+ = [ \t]*+
        (?> '''(?P<block>[\s\S]*?)''' | '(?P<quoted>[^']*)' | (?P<bare>[^\#\n]++) )
      | include [ \t]++ (?P<include>[\w.*/-]++)
    )?
    [ \t]*+ (?P<comment>\#.*)? (?:\n|\Z)
    """,
    re.VERBOSE | re.ASCII,
)
_KEY_WITHOUT_VALUE: Final = re.compile(r"[ \t]*[\w.-]+[ \t]*=[ \t]*(#.*)?")


class Assignment(NamedTuple):
    """A `key = value` line. `is_truncated` means that a `#` directly follows an unquoted value."""

    line: int
    key: str
    value: str
    is_truncated: bool = False


class Include(NamedTuple):
    """An `include` line, whose file name may contain `*`."""

    line: int
    pattern: str


class BadLine(NamedTuple):
    """A line that RabbitMQ cannot parse. The reason does not quote it, as it may hold a secret."""

    line: int
    reason: str


def parse_conf(text: str) -> Iterator[Assignment | Include | BadLine]:
    """Yield the lines of a file, except for comments and blank lines."""
    text = text.replace("\r\n", "\n")
    position, line = 0, 1
    while position < len(text):
        match = _LINE.match(text, position)
        if match is None:
            end = text.find("\n", position) + 1 or len(text)
            yield BadLine(line, _explain(text[position:end].rstrip("\n")))
        else:
            end = match.end()
            if match["include"]:
                yield Include(line, match["include"])
            elif match["bare"]:
                value = match["bare"].rstrip(" \t")
                is_truncated = bool(match["comment"]) and value == match["bare"]
                yield Assignment(line, match["key"], value, is_truncated)
            elif match["key"]:
                value = match["quoted"] or (match["block"] or "").strip("'\n")
                yield Assignment(line, match["key"], value)
        line += text.count("\n", position, end)
        position = end


def _explain(line: str) -> str:
    if _KEY_WITHOUT_VALUE.fullmatch(line):
        return "the value is missing (a value that starts with # needs single quotes)"
    if re.search(r"\{\{|\{%|<%", line):
        return "this looks like a template: translate the file that it produces"
    if re.search(r"=[ \t]*'", line):
        return "only a comment may follow the closing quote"
    return "expected `key = value`"
