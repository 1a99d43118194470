"""Parses a definitions file, whether it comes from a path, standard input or an HTTP request."""

import json
import re
from typing import Any, BinaryIO, Final

from amqbroker.text.decoding import Steps, decode_text, finish
from amqbroker.text.json_reader import JsonReader, check_surrogates, read_if_valid

DEFINITIONS_BYTES_MAX: Final = 128 * 1024 * 1024
# YAML may begin with a brace too, but its keys rarely have quotes. Only JSON's parser can explain
# that it takes no comments.
_JSON_START: Final = re.compile(r'\s*+(?:\[|/[/*]|\{\s*+(?:["}]|\Z))')
_START_BYTES: Final = 4096


def is_json(data: bytes) -> bool:
    """Return whether a file is JSON rather than YAML."""
    start = data[:_START_BYTES].decode(json.detect_encoding(data), "replace")
    return _JSON_START.match(start) is not None


def read_document(file: BinaryIO) -> dict[str, Any]:
    """Read JSON or YAML at once. Raises ValueError."""
    data = file.read(DEFINITIONS_BYTES_MAX + 1)
    if len(data) > DEFINITIONS_BYTES_MAX:
        raise ValueError(f"the file is larger than {DEFINITIONS_BYTES_MAX >> 20} MiB")
    if is_json(data) and isinstance(document := read_if_valid(data), dict):
        return document
    return finish(document_steps(data))


def document_steps(data: bytes) -> Steps[dict[str, Any]]:
    """Parse JSON or YAML in short steps. Raises ValueError."""
    text = decode_text(data, json.detect_encoding(data))
    yield
    if is_json(data):
        try:
            document = yield from JsonReader(text, has_unique_keys=True).read()
        except ValueError as error:
            raise ValueError(f"invalid JSON: {error}") from None
        check_surrogates(document, data)
    else:
        # Imported lazily, so that a broker with a JSON file starts faster.
        from amqbroker.management.definitions.export import SECTIONS
        from amqbroker.management.definitions.yaml_files import DefinitionsReader

        if (document := (yield from DefinitionsReader(text).read())) is None:
            raise ValueError("the file is empty")
        # Many a saved error, such as `404: Not Found`, is valid YAML. A request may wrap a file.
        if isinstance(document, dict) and document.keys().isdisjoint((*SECTIONS, "definitions")):
            raise ValueError("the file has no section of definitions, such as queues")
    if not isinstance(document, dict):
        raise ValueError(
            "definitions must be a JSON object or a YAML mapping, with lists such as queues"
        )
    return document
