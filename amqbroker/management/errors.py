"""Why a request of an administrator was refused."""

from __future__ import annotations

from typing import Final, NamedTuple

from amqbroker import errors as reply_codes
from amqbroker.errors import AmqpError

NOT_FOUND: Final = "not-found"
# There is no such user; rabbitmqctl has an exit code for that.
NO_SUCH_USER: Final = "no-such-user"
# What is asked for cannot be as it is written: a bad name, a bad pattern, a wrong type.
BAD_ARGUMENT: Final = "bad-argument"
# It could be, but not now, or not here.
REFUSED: Final = "refused"
# The user for whom it was asked has no permission.
ACCESS_REFUSED: Final = "access-refused"
# The end of the text of a refusal that a failover causes. Its code is REFUSED like that of others.
TRY_AGAIN: Final = ": try again"


class Reason(NamedTuple):
    """Why something is refused: `text` is RabbitMQ's, for its clients; `plain` says the same in
    plain words."""

    text: str
    plain: str


class ManagementError(Exception):
    """The request was not carried out, and nothing of it was done.

    `code` is for programs and never changes its meaning. `text` is for people, in RabbitMQ's words
    if it has some; `plain` says the same in plain words.
    """

    def __init__(self, code: str, text: str, plain: str = "") -> None:
        super().__init__(code, text)
        self.code = code
        self.text = text
        self.plain = plain or text


def led_elsewhere(queue: str) -> str:
    """The text for a request whose queue has got another leader meanwhile."""
    return f"another node has the messages of queue '{queue}' now{TRY_AGAIN}"


def is_temporary(code: str, text: str) -> bool:
    """Whether the same request may work once a failover is over."""
    return code == REFUSED and text.endswith(TRY_AGAIN)


def declined(error: AmqpError) -> ManagementError:
    """Turn an error about a request as it is written into one for administrators."""
    code = ACCESS_REFUSED if error.code == reply_codes.ACCESS_REFUSED else BAD_ARGUMENT
    found = refusal(error)
    return found if found.code == NOT_FOUND else ManagementError(code, found.text, found.plain)


def refusal(error: AmqpError) -> ManagementError:
    """Turn an error for clients into one for administrators."""
    code = NOT_FOUND if error.code == reply_codes.NOT_FOUND else REFUSED
    return ManagementError(code, error.explanation, error.plain)
