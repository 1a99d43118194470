"""Lets a huge body from a segment become a message without being copied.

A slice of a block would need the body's memory a second time. Instead, the body is moved to the
start of the block's own buffer, and the little that precedes it is kept apart. A large body is
always the end of its block.
"""

from collections.abc import Callable
from io import BytesIO
from typing import Final, final

from amqbroker.message import HUGE_BODY_BYTES

# A smaller block is in the heap. Shrinking it there would leave a hole that is slightly too small
# for the next block, so that the process would grow with each read.
SPLIT_BYTES_MIN: Final = HUGE_BODY_BYTES
# The body must begin within this many bytes.
HEAD_BYTES_MAX: Final = 1024 * 1024


@final
class SplitBlock(bytes):
    """A block up to its last body, which is in `body`. Use `read_size` instead of `len`."""

    body: bytes


def detached_body(data: bytes) -> bytes:
    """Return the rest of `data` if it is a split block, and nothing otherwise."""
    return data.body if isinstance(data, SplitBlock) else b""


def read_size(data: bytes) -> int:
    """Return the number of bytes that a read from a segment has returned."""
    return len(data) + len(detached_body(data))


def split(read: Callable[[], bytes | None], find_body: Callable[[bytes, int], int]) -> bytes:
    """Return the result of `read`, split if possible. None becomes empty.

    `find_body` gets the result's start and its size, and returns the offset of the last body, or 0.
    """
    # A caller that passed the bytes themselves would keep a reference, and so force a copy.
    buffer = BytesIO(read() or b"")
    with buffer.getbuffer() as view:
        size = len(view)
        offset = find_body(bytes(view[:HEAD_BYTES_MAX]), size)
        block = SplitBlock(view[:offset])
        if offset > 0:
            view[: size - offset] = view[offset:]
    # BytesIO copies neither a value that only it refers to, nor its final value.
    buffer.truncate(size - offset)
    if offset == 0:
        return buffer.getvalue()
    block.body = buffer.getvalue()
    return block
