"""Keeps the dead letters that wait for a target through a handover or a clean restart.

They are stored as ordinary messages, so consumers would otherwise receive them again. An
`at-least-once` queue needs nothing from here, because its checkpoint lists them (checkpoint.py).
"""

from typing import TYPE_CHECKING, Final

from amqbroker.queues.held_messages import decode_held, encode_held, take_ready
from amqbroker.queues.stored_state import load_state, save_state

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue

RECORD: Final = "dead-letters"


def save_dead_letters(queue: Queue, reasons: dict[QueueEntry, int]) -> None:
    """Save the waiting dead letters of a queue that this node is about to stop serving."""
    if not queue.rules.keeps_dead_letters:
        rows = [encode_held(entry, reason) for entry, reason in reasons.items()]
        save_state(queue, RECORD, b"".join(rows))


def resume_dead_letters(queue: Queue) -> None:
    """Dead-letter the saved messages again, if the queue still has a dead-letter exchange."""
    saved = decode_held(load_state(queue, RECORD))
    save_state(queue, RECORD, b"")
    if saved and queue.rules.dead_letter_exchange is not None:
        entries = take_ready(queue, saved)
        for held in saved:
            entry = held.take_from(entries)
            if entry is not None:
                queue.discard([entry], held.value)
