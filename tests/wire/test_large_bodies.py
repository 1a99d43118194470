"""Parsing of large body frames that arrive in many chunks."""

import random

import pytest

from amqbroker.errors import FRAME_ERROR, UNEXPECTED_FRAME
from amqbroker.message import Message
from amqbroker.wire.parser import LARGE_FRAME_BYTES, Parser
from tests.wire.sample_frames import HEARTBEAT, content_header, frame_of, publish

SIZE = LARGE_FRAME_BYTES + 100
OCTETS = random.Random(1).randbytes(3 * SIZE)


def make(message_size_max: int = 1 << 20) -> Parser:
    return Parser(0, message_size_max)


def message_of(*frames: bytes, body_size: int) -> bytes:
    """Return the frames of a publish with the given body frames."""
    return publish() + content_header(size=body_size) + b"".join(frames)


def read(parser: Parser, stream: bytes, cuts: list[int]) -> list[object]:
    """Feed a stream to the parser, split at `cuts`, and return the commands."""
    ends = [*cuts, len(stream)]
    pieces = [stream[begin:end] for begin, end in zip([0, *cuts], ends, strict=True)]
    return [command for piece in pieces for command in parser.receive(piece)]


@pytest.mark.parametrize("max_size", [1 << 20, 1])
@pytest.mark.parametrize("sizes", [(SIZE,), (SIZE, SIZE, 5), (5, SIZE), (SIZE, 5, SIZE)])
def test_a_large_body_is_reassembled_from_any_chunks(sizes: tuple[int, ...], max_size: int) -> None:
    body = OCTETS[: sum(sizes)]
    frames, begin = [], 0
    for size in sizes:
        frames.append(frame_of(3, 1, body[begin : begin + size]))
        begin += size
    one = message_of(*frames, body_size=len(body))
    stream = one + HEARTBEAT + one
    draws = random.Random(2)
    edges = [len(one) - len(b"".join(frames[place:])) for place in range(len(frames) + 1)]
    for _ in range(200):
        near = [draws.choice(edges) + draws.randint(-3, 30) for _ in range(2)]
        anywhere = [draws.randrange(len(stream)) for _ in range(draws.randrange(4))]
        parser = make(max_size)
        commands = read(parser, stream, sorted([*near, *anywhere]))
        assert parser.error is None
        expected = body if max_size > 1 else b""
        assert [each.body for each in commands if isinstance(each, Message)] == [expected] * 2
        assert parser.unfinished_bytes() == 0


@pytest.mark.parametrize("missing", [0, 1, 50, SIZE - 30])
def test_the_end_marker_of_a_large_frame_is_checked(missing: int) -> None:
    parser = make()
    stream = message_of(frame_of(3, 1, OCTETS[:SIZE]), body_size=SIZE)[:-1] + b"\xcd"
    assert read(parser, stream, [len(stream) - 1 - missing]) == []
    assert parser.framing_lost
    assert parser.error is not None
    assert parser.error.code == FRAME_ERROR
    assert "type 3, first 16 octets = <<" in parser.error.reply_text
    assert "{invalid_frame_end_marker,205}" in parser.error.reply_text


def test_closing_a_channel_in_the_middle_of_a_large_frame_keeps_the_framing() -> None:
    parser = make()
    stream = message_of(frame_of(3, 1, OCTETS[:SIZE]), body_size=SIZE)
    parser.receive(stream[:-50])
    parser.forget_channel(1)
    assert parser.receive(stream[-50:] + HEARTBEAT) == []
    assert parser.error is not None
    assert parser.error.code == UNEXPECTED_FRAME
    assert not parser.framing_lost
