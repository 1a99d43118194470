"""Refuses a JSON or YAML body that would take too much memory once it is parsed.

The three bytes `[],` become an object of 64, so the body's size alone is no limit. The estimate
counts the punctuation outside strings, because a message's payload is often JSON too.
"""

import codecs
import json
from typing import Final

import anyio.lowlevel

from amqbroker.api.http import ApiError
from amqbroker.core.resources.alarms import format_megabytes
from amqbroker.management.definitions.files import is_json

# The limit for a body with neither a message nor definitions. Its strings can take far more than
# their size too, as patterns or as lists of words.
ORDINARY_BYTES_MAX: Final = 1024 * 1024
CHUNK_BYTES: Final = 128 * 1024
# The memory that each of these characters stands for. A quote stands for a whole string.
COSTS: Final = {"{": 192, "{}": -128, "[": 96, '"': 56, ",": 40}
# The same for YAML, in which they are counted within strings too, and for a value of an alias.
YAML_COSTS: Final = {b"{": 192, b"[": 96, b"- ": 192, b":": 128, b",": 64}
REPEATED_VALUE_BYTES: Final = 64
# In definitions, a comma within a string may separate words, such as a user's tags.
WORD_BYTES: Final = 64
# The objects of any request may take this much.
OBJECT_BYTES_MAX: Final = 16 * 1024 * 1024
# Those of definitions may also take this multiple of the body's size. Compact exports take 11.
DEFINITIONS_FACTOR: Final = 13
# A body up to this size cannot exceed OBJECT_BYTES_MAX.
UNCHECKED_BYTES_MAX: Final = OBJECT_BYTES_MAX // max(COSTS.values())
# One character outside ASCII can make every character of its string take this many bytes.
WIDTH_MAX: Final = 4
# The characters exist as the decoded body, and again as its strings.
TEXT_COPIES: Final = 2


async def check_cost(
    body: bytes,
    free_bytes: int,
    *,
    is_definitions: bool = False,
    is_message: bool = False,
    may_be_yaml: bool = False,
) -> None:
    """Raise 413 if the parsed body would exceed its limit or the node's free memory."""
    if len(body) > ORDINARY_BYTES_MAX and not (is_definitions or is_message):
        raise ApiError(413, "payload_too_large", f"the body exceeds {ORDINARY_BYTES_MAX} bytes")
    if (is_definitions or may_be_yaml) and not is_json(body):
        object_bytes, width = await _measure_yaml(body), 1 if body.isascii() else WIDTH_MAX
    else:
        object_bytes, width = await _measure(body, WORD_BYTES if is_definitions else 0)
        if object_bytes > OBJECT_BYTES_MAX + (
            DEFINITIONS_FACTOR * len(body) if is_definitions else 0
        ):
            raise ApiError(413, "payload_too_large", "the body has too many JSON values")
    needed = object_bytes + TEXT_COPIES * width * len(body)
    if needed > max(free_bytes, OBJECT_BYTES_MAX):
        reason = (
            f"the body needs about {format_megabytes(needed)} of memory, but the node has only "
            f"{format_megabytes(free_bytes)} free"
        )
        raise ApiError(413, "payload_too_large", reason)


async def _measure_yaml(body: bytes) -> int:
    from amqbroker.text.yaml_reader import repeated_values_max

    may_have_aliases = b"&" in body and b"*" in body
    total = REPEATED_VALUE_BYTES * repeated_values_max(len(body)) if may_have_aliases else 0
    for at in range(0, len(body), CHUNK_BYTES):
        total += sum(cost * body.count(x, at, at + CHUNK_BYTES) for x, cost in YAML_COSTS.items())
        await anyio.lowlevel.checkpoint()
    return total


async def _measure(body: bytes, word_bytes: int) -> tuple[int, int]:
    """Return the memory of the objects without their characters, and the bytes per character."""
    chunks = (body[at : at + CHUNK_BYTES] for at in range(0, len(body), CHUNK_BYTES))
    object_bytes, width, is_in_string, backslash = 0, 1, False, ""
    for chunk in codecs.iterdecode(chunks, json.detect_encoding(body), "replace"):
        text = (backslash + chunk).replace("\\\\", "").replace('\\"', "")
        backslash = "\\" if text.endswith("\\") else ""
        if not text.isascii() or "\\u" in text:
            width = WIDTH_MAX
        parts = text.split('"')
        outside = '"'.join(parts[is_in_string::2])
        is_in_string ^= len(parts) % 2 == 0
        object_bytes += sum(cost * outside.count(mark) for mark, cost in COSTS.items())
        object_bytes += word_bytes * (text.count(",") - outside.count(","))
        await anyio.lowlevel.checkpoint()
    return object_bytes, width
