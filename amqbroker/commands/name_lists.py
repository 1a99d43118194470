"""Shortens lists of names for errors and warnings."""

from typing import Final

from amqbroker.queues.queue import Queue

# The maximum number of queue names in an error message.
NAMES_SHOWN_MAX: Final = 5


def format_queue_names(queues: list[Queue]) -> str:
    """Format the names of the first few queues for an error message."""
    return format_names([queue.name for queue in queues])


def format_names(names: list[str]) -> str:
    listed = ", ".join(sorted(names)[:NAMES_SHOWN_MAX])
    return f"{listed}, ..." if len(names) > NAMES_SHOWN_MAX else listed
