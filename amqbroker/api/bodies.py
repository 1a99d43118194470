"""Reads and decompresses request bodies, with limits on size and time."""

import asyncio
import zlib
from collections.abc import Iterator
from typing import Final

from aiohttp import web

from amqbroker.api.http import ApiError, bad_request

BODY_BYTES_MAX: Final = 32 * 1024 * 1024
READ_TIMEOUT_S: Final = 300.0
# Stricter limits for login requests, whose bodies are read before authentication.
LOGIN_BYTES_MAX: Final = 4096
LOGIN_TIMEOUT_S: Final = 10.0
# The number of bytes to decompress before yielding to the event loop.
DECOMPRESS_CHUNK_BYTES: Final = 256 * 1024
# An uncompressed body is read without a pause up to this size.
UNPACED_BYTES_MAX: Final = 16 * 1024
# zlib's `wbits` argument for each supported Content-Encoding.
WBITS_BY_ENCODING: Final = {"gzip": 16 + zlib.MAX_WBITS, "deflate": zlib.MAX_WBITS}


async def read_body(request: web.BaseRequest, *, is_login: bool = False) -> bytes:
    """Return the decompressed request body.

    Raises 408 on timeout, 413 if the body is too large, and 400 or 415 if it cannot be decoded.
    """
    bytes_max, wait_s = (
        (LOGIN_BYTES_MAX, LOGIN_TIMEOUT_S) if is_login else (BODY_BYTES_MAX, READ_TIMEOUT_S)
    )
    encoding = request.headers.get("Content-Encoding", "identity").strip().lower()
    if encoding != "identity" and encoding not in WBITS_BY_ENCODING:
        raise ApiError(415, "unsupported_media_type", "Content-Encoding must be gzip or deflate")
    if (request.content_length or 0) > bytes_max:
        raise _too_large(bytes_max)
    if request.headers.get("Expect", "").lower() == "100-continue":
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0
    if encoding == "identity" and request.content.is_eof():
        # The whole body has arrived, which is usual.
        body = request.content.read_nowait()
        if len(body) > bytes_max:
            raise _too_large(bytes_max)
        return body
    decompressor = (
        zlib.decompressobj(WBITS_BY_ENCODING[encoding]) if encoding in WBITS_BY_ENCODING else None
    )
    chunks: list[bytes] = []
    size = 0
    try:
        async with asyncio.timeout(wait_s):
            async for read in request.content.iter_any():
                for chunk in [read] if decompressor is None else _decompress(decompressor, read):
                    size += len(chunk)
                    if size > bytes_max:
                        raise _too_large(bytes_max)
                    chunks.append(chunk)
                    if decompressor is not None or size > UNPACED_BYTES_MAX:
                        await asyncio.sleep(0)
        if decompressor is not None and chunks:
            chunks.append(decompressor.flush())
            if not decompressor.eof or decompressor.unused_data:
                raise bad_request(f"the body is not a single, complete {encoding} stream")
    except zlib.error as error:
        raise bad_request(f"the body cannot be decompressed: {error}") from None
    except TimeoutError:
        text = f"the body did not arrive within {wait_s:.0f} seconds"
        raise ApiError(408, "request_timeout", text, Connection="close") from None
    return b"".join(chunks)


def _too_large(bytes_max: int) -> ApiError:
    reason = f"the body exceeds {bytes_max} bytes"
    return ApiError(413, "payload_too_large", reason, Connection="close")


def _decompress(decompressor: zlib._Decompress, compressed: bytes) -> Iterator[bytes]:
    while compressed:
        yield decompressor.decompress(compressed, DECOMPRESS_CHUNK_BYTES)
        compressed = decompressor.unconsumed_tail
