"""The error of an administrative request, and its codes."""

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


class Reason(NamedTuple):
    """An error message in two versions: RabbitMQ's wording (`text`) and a clearer one (`plain`)."""

    text: str
    plain_text: str


class ManagementError(Exception):
    """An administrative request was refused or has failed.

    `code` is a stable identifier for programs. `text` uses RabbitMQ's wording where there is one,
    and `plain` is a clearer version of it. `retryable` means that the same request may succeed
    shortly, for example after a failover.
    """

    def __init__(self, code: str, text: str, plain: str = "", *, retryable: bool = False) -> None:
        super().__init__(code, text)
        self.code = code
        self.text = text
        self.plain_text = plain or text
        self.retryable = retryable


def check_range(name: str, number: int, smallest: int, largest: int) -> None:
    """Raise ManagementError if a request's parameter is out of range."""
    if not smallest <= number <= largest:
        text = f"{name} must be a number from {smallest} to {largest:,}, not {number}"
        raise ManagementError(BAD_ARGUMENT, text)


def retryable_refusal(reason: str) -> ManagementError:
    """Return a REFUSED error for a condition that will pass."""
    return ManagementError(REFUSED, f"{reason}: try again", retryable=True)


def leader_changed_error(queue: str) -> ManagementError:
    """Return the error for a request during which the queue's leader changed."""
    return retryable_refusal(f"queue '{queue}' has moved to another node")


def invalid_request_error(error: AmqpError) -> ManagementError:
    """Convert an AMQP error about an invalid or forbidden request into a `ManagementError`."""
    code = ACCESS_REFUSED if error.code == reply_codes.ACCESS_REFUSED else BAD_ARGUMENT
    found = refused_error(error)
    return found if found.code == NOT_FOUND else ManagementError(code, found.text, found.plain_text)


def refused_error(error: AmqpError) -> ManagementError:
    """Convert an AMQP error into a `ManagementError` with the code NOT_FOUND or REFUSED."""
    code = NOT_FOUND if error.code == reply_codes.NOT_FOUND else REFUSED
    return ManagementError(code, error.explanation, error.plain_explanation)
