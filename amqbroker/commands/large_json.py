"""Parses the JSON of a request, in time slices if it is large."""

import json
from typing import Final

import anyio.lowlevel

from amqbroker.server.loop.time_slices import complete
from amqbroker.text.json_reader import JsonReader, check_surrogates

# A shorter document is parsed at once, in a few milliseconds.
LARGE_BYTES_MIN: Final = 256 * 1024


def parse_small_json(data: bytes) -> object:
    """Like `parse_json`, but without a pause."""
    return check_surrogates(json.loads(data), data)


async def parse_json(data: bytes) -> object:
    """Return the result of `json.loads`. Raises ValueError or RecursionError, as that does."""
    if len(data) < LARGE_BYTES_MIN:
        return parse_small_json(data)
    text = data.decode(json.detect_encoding(data), "surrogatepass")
    await anyio.lowlevel.checkpoint()
    return check_surrogates(await complete(JsonReader(text).read()), data)
