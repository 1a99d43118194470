"""Scripts: sequences of synchronous AMQP methods, written as generators.

A script yields a method and receives the reply:

    def count_messages(queue: str) -> Script[int]:
        reply = yield m.QueueDeclare(queue=queue, passive=True)
        return reply.message_count

If the peer closes the channel instead, `RefusedError` is raised at the `yield`. A script that
catches the error continues on a new channel. If the peer closes the whole connection, the error is
raised too, so that the script can record it, but the script cannot continue.

A method with `nowait` is sent at once and yields None. Its refusal is raised at a later `yield`.
"""

from collections.abc import Generator
from typing import TYPE_CHECKING, Any

from amqbroker.errors import NOT_FOUND
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from pamqp.base import Frame
    from pamqp.common import FieldTable

type Script[T] = Generator["Frame", Any, T]


class RefusedError(Exception):
    """The peer's refusal of a method. `str()` is the peer's reply text."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


def check_queue(name: str) -> Script[int]:
    """Check that a queue exists, and return its number of ready messages."""
    reply = yield m.QueueDeclare(queue=name, passive=True)
    return int(reply.message_count)


def ensure_queue(name: str, arguments: FieldTable) -> Script[int]:
    """Declare a durable queue unless it exists, and return its number of ready messages.

    An existing queue is accepted regardless of its arguments.
    """
    try:
        return (yield from check_queue(name))
    except RefusedError as error:
        if error.code != NOT_FOUND:
            raise
    reply = yield m.QueueDeclare(queue=name, durable=True, arguments=arguments)
    return int(reply.message_count)


def check_exchange(name: str) -> Script[None]:
    """Check that an exchange exists. The default exchange always does, and cannot be declared."""
    if name:
        yield m.ExchangeDeclare(exchange=name, passive=True)
