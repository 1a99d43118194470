"""The text form of a message filter, which `ctl`, the HTTP API and the web UI accept.

    task=mail.send retries:=3 state:ready,delayed older_than:5m "invoice 42"

is the same filter as

    {"headers": {"task": "mail.send", "retries": 3}, "state": ["ready", "delayed"],
     "older_than": "5m", "text": ["invoice 42"]}

selection.py defines what the fields mean. This module does not import the broker, so that the CLI
can use it.
"""

import re
from itertools import takewhile
from typing import Any, Final

from amqbroker.queues.state_names import DEATH_REASONS
from amqbroker.text.json_reader import read_json

FIELDS: Final = (
    *("id", "message_id", "correlation_id", "headers", "routing_key", "body", "text"),
    *("died_in", "reason", "state", "older_than", "newer_than", "ref", "header_texts"),
)
# The fields that are written as NAME=VALUE or NAME:=JSON.
HEADER_FIELDS: Final = ("headers", "header_texts")
# The fields whose value is a comma-separated list of alternatives.
LIST_FIELDS: Final = ("state", "ref")
LENGTH_MAX: Final = 8192

_QUOTED: Final = r'"(?:[^"\\]|\\.)*"'
_TERM: Final = re.compile(rf'(?:[^\s"]|{_QUOTED})+|(")', re.DOTALL)
_NUMBER_OR_BOOLEAN: Final = re.compile(r"-?[0-9]+(\.[0-9]+)?|[Tt]rue|[Ff]alse")
# The operators and wildcards of other query languages, which would silently match nothing.
_FOREIGN: Final = re.compile(
    r'AND|OR|NOT|[^"=:]+[!<>~]=.*|[\w.-]+[<>]-?[0-9][\w.]*'
    r'|([^"=:]+=|(id|message_id|correlation_id|died_in):)[^"]*\*',
    re.DOTALL,
)
_CONDITION: Final = re.compile(rf'([^"=:]+|{_QUOTED})(:=|=|:)(.*)', re.DOTALL)


def parse_filter(text: str) -> dict[str, object]:
    """Return the fields of a filter. Raises ValueError, with a message for the user."""
    if len(text) > LENGTH_MAX:
        raise ValueError(f"a filter must not exceed {LENGTH_MAX} characters")
    fields: dict[str, Any] = {}
    terms = list(takewhile(lambda term: not term[1], _TERM.finditer(text)))
    unclosed = text.find('"', terms[-1].end() if terms else 0)
    if unclosed >= 0:
        raise ValueError(f"the quote at character {unclosed + 1} is not closed")
    for term in terms:
        if _FOREIGN.fullmatch(term[0]):
            raise ValueError(
                f"'{term[0][:64]}' is not supported: all conditions must hold, and each compares a "
                "whole value. Plain text matches part of a value. Double quotes make it literal"
            )
        condition = _CONDITION.fullmatch(term[0])
        if condition is None:
            fields.setdefault("text", []).append(_unquote(term[0]))
        else:
            _add_condition(fields, _unquote(condition[1]), condition[2], condition[3])
    return fields


def _add_condition(fields: dict[str, Any], name: str, operator: str, value: str) -> None:
    if operator == ":=":
        _add_once(fields.setdefault("headers", {}), name, _parse_json(name, value))
    elif operator == "=":
        field = "header_texts" if _NUMBER_OR_BOOLEAN.fullmatch(value) else "headers"
        _add_once(fields.setdefault(field, {}), name, _unquote(value))
    elif name not in FIELDS or name in HEADER_FIELDS:
        known = ", ".join(each for each in FIELDS if each not in HEADER_FIELDS)
        raise ValueError(
            f"unknown filter '{name}:'. Use {known}, or NAME=VALUE for a header. "
            "To search for text with a colon, put it in double quotes"
        )
    elif not _unquote(value):
        raise ValueError(f"the filter '{name}:' needs a value")
    elif name == "reason" and _unquote(value) not in DEATH_REASONS:
        raise ValueError(f"reason must be one of {', '.join(DEATH_REASONS)}, not '{value[:64]}'")
    elif name == "text":
        fields.setdefault("text", []).append(_unquote(value))
    else:
        value = _unquote(value)
        _add_once(fields, name, value.split(",") if name in LIST_FIELDS else value)


def _add_once(table: dict[str, Any], name: str, value: object) -> None:
    if name in table:
        raise ValueError(f"the filter has two conditions on '{name}'")
    table[name] = value


def _parse_json(name: str, value: str) -> object:
    try:
        return read_json(value)
    except ValueError:
        raise ValueError(f"the value after '{name}:=' is not valid JSON") from None


def _unquote(text: str) -> str:
    """Remove double quotes. Between them, a backslash escapes a quote or a backslash."""
    return re.sub(
        _QUOTED, lambda found: re.sub(r'\\(["\\])', r"\1", found[0][1:-1]), text, flags=re.DOTALL
    )
