"""The initial state and the size of messages and queue entries.

Timestamps outside the range of `datetime` have their own value type.
"""

import pytest

from amqbroker import message
from amqbroker.message import IMMEDIATE, MANDATORY, Entry, LateTimestamp, Message


def _message() -> Message:
    return Message(7, b"\0\1q", MANDATORY | IMMEDIATE, b"header", b"body", True)


def test_a_message_stores_its_wire_fields_unchanged() -> None:
    made = _message()
    assert (made.channel, made.address, made.bits) == (7, b"\0\1q", 3)
    assert (made.header, made.body, made.persistent) == (b"header", b"body", True)


def test_a_new_entry_is_volatile_and_not_redelivered() -> None:
    made = _message()
    entry = Entry(made, 9, 2**40)
    assert entry.message is made
    assert (entry.queue_id, entry.index, entry.file) == (9, 2**40, 0)
    assert entry.state == message.VOLATILE
    assert not entry.redelivered


def test_an_evicted_message_keeps_its_body_size() -> None:
    absent = message.evicted_message(70_000)
    assert absent.is_evicted()
    assert absent.body_bytes() == 70_000
    assert absent.body == b""
    assert not _message().is_evicted()
    assert _message().body_bytes() == 4


def test_the_entry_state_constants_are_distinct() -> None:
    states = {message.VOLATILE, message.PENDING, message.WRITTEN, message.SETTLED}
    assert len(states) == 4


@pytest.mark.parametrize("kind", [Message, Entry])
def test_messages_and_entries_have_no_instance_dict(kind: type) -> None:
    made = _message()
    instance: object = made if kind is Message else Entry(made, 1, 0)
    assert not hasattr(instance, "__dict__")
    with pytest.raises(AttributeError):
        instance.unheard_of = 1


def test_a_late_timestamp_compares_by_value_but_not_with_integers() -> None:
    late = LateTimestamp(1_700_000_000_000)
    assert late == LateTimestamp(1_700_000_000_000)
    assert late != LateTimestamp(1_700_000_000_001)
    assert late != 1_700_000_000_000
    assert len({late, LateTimestamp(1_700_000_000_000)}) == 1
    assert str(late) == "1700000000000"
