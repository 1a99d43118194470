"""The body of a request, read and unpacked up to a limit."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Iterator
from typing import Final

from aiohttp import web

from amqbroker.api.http import ApiError, bad_request

BODY_BYTES_MAX: Final = 32 * 1024 * 1024
READ_S: Final = 300.0
# Of those that nobody has logged in for yet.
LOGIN_BYTES_MAX: Final = 4096
LOGIN_S: Final = 10.0
# So much is unpacked before clients of the broker have their turn.
UNPACKED_BYTES: Final = 256 * 1024
# What zlib is told of each way to pack.
PACKED: Final = {"gzip": 16 + zlib.MAX_WBITS, "deflate": zlib.MAX_WBITS}


async def read_body(request: web.BaseRequest, *, is_login: bool = False) -> bytes:
    """All that comes with a request. Raises 408 and 413, and 400 or 415 if it cannot be read."""
    bytes_max, wait_s = (LOGIN_BYTES_MAX, LOGIN_S) if is_login else (BODY_BYTES_MAX, READ_S)
    too_long = ApiError(
        413, "payload_too_large", f"a body has at most {bytes_max} bytes", Connection="close"
    )
    packing = request.headers.get("Content-Encoding", "identity").strip().lower()
    if packing != "identity" and packing not in PACKED:
        raise ApiError(415, "unsupported_media_type", "a body may be packed with gzip or deflate")
    if (request.content_length or 0) > bytes_max:
        raise too_long
    if request.headers.get("Expect", "").lower() == "100-continue":
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0
    unpacker = zlib.decompressobj(PACKED[packing]) if packing in PACKED else None
    pieces: list[bytes] = []
    size = 0
    try:
        async with asyncio.timeout(wait_s):
            async for read in request.content.iter_any():
                for piece in [read] if unpacker is None else _unpacked(unpacker, read):
                    size += len(piece)
                    if size > bytes_max:
                        raise too_long
                    pieces.append(piece)
                    await asyncio.sleep(0)
        if unpacker is not None and pieces:
            pieces.append(unpacker.flush())
            if not unpacker.eof or unpacker.unused_data:
                raise bad_request(f"the body is not one whole {packing} stream")
    except zlib.error as error:
        raise bad_request(f"the body cannot be unpacked: {error}") from None
    except TimeoutError:
        text = f"the body did not come within {wait_s:.0f} seconds"
        raise ApiError(408, "request_timeout", text, Connection="close") from None
    return b"".join(pieces)


def _unpacked(unpacker: zlib._Decompress, packed: bytes) -> Iterator[bytes]:
    while packed:
        yield unpacker.decompress(packed, UNPACKED_BYTES)
        packed = unpacker.unconsumed_tail
