"""Errors and error codes for refused administrative requests."""

from __future__ import annotations

from typing import Final, NamedTuple

from amqbroker import errors as reply_codes
from amqbroker.errors import AmqpError

NOT_FOUND: Final = "not-found"
# A separate code, because rabbitmqctl has a dedicated exit status for an unknown user.
NO_SUCH_USER: Final = "no-such-user"
# The request is invalid: a bad name, a bad pattern or a wrong type.
BAD_ARGUMENT: Final = "bad-argument"
# The request is valid, but cannot be executed now or on this node.
REFUSED: Final = "refused"
# The user on whose behalf the request was made lacks permission.
ACCESS_REFUSED: Final = "access-refused"
# The suffix of a REFUSED error's text that marks the error as temporary, as during a failover.
TRY_AGAIN_SUFFIX: Final = ": try again"


class Reason(NamedTuple):
    """An error message in two versions: RabbitMQ's wording (`text`) and a clearer one (`plain`)."""

    text: str
    plain_text: str


class ManagementError(Exception):
    """A request was refused and had no effect.

    `code` is a stable identifier for programs. `text` uses RabbitMQ's wording where there is one,
    and `plain` is a clearer version of it.
    """

    def __init__(self, code: str, text: str, plain: str = "") -> None:
        super().__init__(code, text)
        self.code = code
        self.text = text
        self.plain_text = plain or text


def leader_changed_text(queue: str) -> str:
    """Return the error text for a request during which the queue's leader changed."""
    return f"queue '{queue}' has moved to another node{TRY_AGAIN_SUFFIX}"


def is_temporary(code: str, text: str) -> bool:
    """Return whether the request may succeed if it is retried after a failover."""
    return code == REFUSED and text.endswith(TRY_AGAIN_SUFFIX)


def invalid_request_error(error: AmqpError) -> ManagementError:
    """Convert an AMQP error about an invalid or forbidden request into a `ManagementError`."""
    code = ACCESS_REFUSED if error.code == reply_codes.ACCESS_REFUSED else BAD_ARGUMENT
    found = refused_error(error)
    return found if found.code == NOT_FOUND else ManagementError(code, found.text, found.plain_text)


def refused_error(error: AmqpError) -> ManagementError:
    """Convert an AMQP error into a `ManagementError` with the code NOT_FOUND or REFUSED."""
    code = NOT_FOUND if error.code == reply_codes.NOT_FOUND else REFUSED
    return ManagementError(code, error.explanation, error.plain_explanation)
