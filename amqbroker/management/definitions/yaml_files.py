"""Reads and writes definitions as YAML. docs/reference/FILES.md has the rules.

The type of a scalar without quotes depends on its place in the document, not only on its spelling:
`name: 1.10` is text, and `priority: 10` is a number.
"""

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final, final, override

import yaml

from amqbroker.management.definitions.fields import FieldKind, kind_at
from amqbroker.text.yaml_reader import QUOTE_ADVICE, Path, YamlError, YamlReader, line_of

# libyaml is ten times faster, but PyYAML can be built without it.
_LOADER: Final = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_DUMPER: Final = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
_TAG: Final = "tag:yaml.org,2002:"
_TAGS: Final = {bool: "bool", int: "int", float: "float", type(None): "null"}
_JSON_SCALAR: Final = re.compile(r"true|false|null|-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_FLAGS: Final = yaml.SafeLoader.bool_values
# Unlike `no` and `on`, these are booleans in every version of YAML.
_BOOLEANS: Final = ("True", "TRUE", "False", "FALSE")
_NULLS: Final = ("null", "Null", "NULL", "~")
# What follows a text whose end may have become a comment, as in `key: orders. #` or `Team #1`.
_CUT_BY_COMMENT: Final = re.compile(r" #\S|[ \t]+#[ \t]*(?:[\r\n]|\Z)")
# A no-break space at either end, or a typographic quote, as in text that is copied from a web page.
_PASTED: Final = re.compile("^[\xa0\u2018\u201c\u201e]|\xa0$")
_CUT_BY_COMMA: Final = re.compile(r",0[0-9][0-9]")
# A text that no YAML parser takes for anything else, unless it is a flag or a null.
_PLAIN: Final = re.compile(r"[A-Za-z_/][A-Za-z0-9_./-]*")
_SURROGATE: Final = re.compile("[\udc80-\udcff]")
_UNLIMITED_WIDTH: Final = 2**31 - 1
_kind_at: Final = lru_cache(1024)(kind_at)


@final
class DefinitionsReader(YamlReader[object]):
    """Reads YAML as the values that the same definitions have in JSON."""

    def __init__(self, text: str) -> None:
        super().__init__(text, _LOADER)

    @override
    def sequence(self, start: Any, items: list[object]) -> object:
        _check_tag(start, "seq")
        return items

    @override
    def mapping(self, start: Any, items: dict[str, object], keys: dict[str, Any]) -> object:
        _check_tag(start, "map")
        return items

    @override
    def key(self, event: Any) -> str:
        _check_pasted(event)
        return str(event.value if event.tag is None else _tagged(event))

    @override
    def scalar(self, event: Any, path: Path) -> object:
        text = event.value
        if event.tag is not None:
            return _tagged(event)
        if not text and event.style not in ("'", '"'):
            raise YamlError(
                line_of(event),
                f"a value is missing at column {event.start_mark.column + 1}: # begins a comment, "
                "and within braces a comma ends a value, so put a text with either in quotes, and "
                'write a number without commas; an empty value is "", [] or {}',
            )
        if event.style:
            return text
        _check_pasted(event)
        kind = _kind_at(path)
        if text in _NULLS and (kind is FieldKind.TEXT or text != "null"):
            reason = "a value may mean nothing, or be a text: omit the key, or put it in quotes"
            raise YamlError(line_of(event), reason)
        if (kind is FieldKind.FLAG and text.lower() in _FLAGS) or (
            kind is not FieldKind.TEXT and text in _BOOLEANS
        ):
            return _FLAGS[text.lower()]
        if kind is not FieldKind.TEXT and _JSON_SCALAR.fullmatch(text):
            if _CUT_BY_COMMA.match(self.text, event.end_mark.index):
                raise YamlError(line_of(event), "a comma ends the number: write it without commas")
            return _json_scalar(event)
        if _CUT_BY_COMMENT.match(self.text, event.end_mark.index):
            raise YamlError(
                line_of(event),
                "# cuts the value short: put the whole value in quotes, or begin a comment "
                "with # and a space",
            )
        return text


def _check_pasted(event: Any) -> None:
    if not event.value.isascii() and not event.style and _PASTED.search(event.value):
        reason = "replace the no-break space or typographic quote, or put the value in plain quotes"
        raise YamlError(line_of(event), reason)


def _check_tag(event: Any, *allowed: str) -> None:
    if event.tag is not None and event.tag not in [_TAG + name for name in allowed]:
        raise YamlError(line_of(event), f"a value has an unknown tag: {QUOTE_ADVICE}")


def _tagged(event: Any) -> object:
    _check_tag(event, "str", "binary", *_TAGS.values())
    tag = event.tag.removeprefix(_TAG)
    if tag == "str":
        return event.value
    try:
        if tag == "binary":
            data = b64decode("".join(event.value.split()), validate=True)
            return data.decode("utf-8", "surrogateescape")
        if _JSON_SCALAR.fullmatch(event.value):
            value = float(event.value) if tag == "float" else json.loads(event.value)
            if _TAGS[type(value)] == tag:
                return value
    except ValueError:
        pass
    raise YamlError(line_of(event), f"the value does not fit its tag !!{tag}")


def _json_scalar(event: Any) -> object:
    try:
        return json.loads(event.value)
    except ValueError:
        raise YamlError(line_of(event), "the number has too many digits") from None


def to_yaml(document: dict[str, Any]) -> str:
    """Return YAML that `DefinitionsReader` reads as exactly this document."""
    return str(
        yaml.emit(_stream(document), Dumper=_DUMPER, allow_unicode=True, width=_UNLIMITED_WIDTH)
    )


def _stream(document: object) -> Iterator[yaml.Event]:
    yield from (yaml.StreamStartEvent(), yaml.DocumentStartEvent())
    yield from _events(document, ())
    yield from (yaml.DocumentEndEvent(), yaml.StreamEndEvent())


def _events(value: object, path: Path) -> Iterator[yaml.Event]:
    if isinstance(value, dict):
        yield yaml.MappingStartEvent(None, None, True)
        for key, item in value.items():
            yield _text_event(key)
            yield from _events(item, (*path, key))
        yield yaml.MappingEndEvent()
    elif isinstance(value, list):
        yield yaml.SequenceStartEvent(None, None, True)
        for item in value:
            yield from _events(item, path)
        yield yaml.SequenceEndEvent()
    elif isinstance(value, str):
        yield _text_event(value)
    else:
        # A client may have declared a number where the broker expects a text.
        is_plain = _kind_at(path) is not FieldKind.TEXT
        tag = None if is_plain else _TAG + _TAGS[type(value)]
        yield yaml.ScalarEvent(None, tag, (is_plain, False), json.dumps(value))


def _text_event(text: str) -> yaml.Event:
    if _SURROGATE.search(text):
        encoded = b64encode(text.encode("utf-8", "surrogateescape")).decode()
        return yaml.ScalarEvent(None, _TAG + "binary", (False, False), encoded)
    is_plain = _PLAIN.fullmatch(text) and text.lower() not in (*_FLAGS, "null", "y", "n")
    return yaml.ScalarEvent(None, None, (True, True), text, style=None if is_plain else "'")
