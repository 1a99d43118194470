"""Looks up virtual hosts, and validates the names of new objects."""

from collections.abc import Sequence

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.errors import BAD_ARGUMENT, NOT_FOUND, ManagementError
from amqbroker.wire.properties import SHORT_STRING_MAX


def find_vhost(broker: Broker, name: str) -> VirtualHost:
    """Return the named virtual host, or raise `ManagementError`."""
    vhost = broker.vhosts.get(name)
    if vhost is None:
        raise ManagementError(NOT_FOUND, f"Virtual host '{name}' does not exist")
    return vhost


def check_name(kind: str, name: str) -> None:
    """Reject a name that is empty, too long or invalid Unicode.

    `kind` describes the named object in the error message, for example "a user".
    """
    if not is_text(name):
        raise ManagementError(BAD_ARGUMENT, f"the name of {kind} is not valid Unicode")
    size = len(name.encode())
    if size == 0:
        raise ManagementError(BAD_ARGUMENT, f"{kind} must have a name")
    if size > SHORT_STRING_MAX:
        raise ManagementError(
            BAD_ARGUMENT, f"the name of {kind} has {size} bytes, more than {SHORT_STRING_MAX}"
        )


def check_short_string(label: str, text: str) -> None:
    """Reject a name or a key that AMQP cannot carry."""
    size = len(text.encode("utf-8", "surrogateescape"))
    if size > SHORT_STRING_MAX:
        raise ManagementError(
            BAD_ARGUMENT, f"the {label} has {size} bytes, but the limit is {SHORT_STRING_MAX}"
        )


def check_utf8(label: str, text: str) -> None:
    """Reject a name with bytes that are not UTF-8, which no AMQP method may contain."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ManagementError(BAD_ARGUMENT, f"the {label} {text!r} is not UTF-8") from None


def check_tags(tags: Sequence[str]) -> None:
    """Reject tags that are not valid names."""
    for tag in tags:
        check_name("a tag", tag)


def check_text(label: str, text: str) -> None:
    """Reject a string that is not valid Unicode."""
    if not is_text(text):
        raise ManagementError(BAD_ARGUMENT, f"{label} is not valid Unicode")


def is_text(value: object) -> bool:
    """Return whether `value` is a string without lone surrogates, which UTF-8 cannot encode."""
    if not isinstance(value, str):
        return False
    try:
        value.encode()
    except UnicodeEncodeError:
        return False
    return True
