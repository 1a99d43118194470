"""Changing and listing the stored offsets of named stream consumers."""

import pytest

from amqbroker.management.streams import STREAM_OFFSETS, delete_offset, set_offset


@pytest.fixture(autouse=True)
def streams(ch):
    """The stream `full` with three messages, and the stream `empty`."""
    for name in ("full", "empty"):
        ch.declare_queue(name, durable=True, arguments={"x-queue-type": "stream"})
    ch.fill("full", b"a", b"b", b"c")


@pytest.mark.parametrize(
    ("stream", "offset", "number"),
    [("full", "first", 0), ("full", "next", 3), ("empty", "first", 0), ("empty", "next", 0)],
)
def test_first_and_next_resolve_to_the_ends_of_the_stream(node, stream, offset, number):
    assert set_offset(node.broker, "/", stream, "billing", offset)[0] == number


def test_offset_changes_survive_a_crash(node):
    set_offset(node.broker, "/", "full", "billing", 1)
    for name in ("audit", "billing"):
        set_offset(node.broker, "/", "empty", name, 0)
    delete_offset(node.broker, "/", "empty", "billing")
    node.crash()
    assert list(STREAM_OFFSETS.rows(node.broker, [])) == [
        ["full", "billing", 1, 2, 0],
        ["empty", "audit", 0, 0, 0],
    ]
