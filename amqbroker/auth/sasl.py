"""Parses the responses of the SASL mechanisms PLAIN, AMQPLAIN and EXTERNAL.

    PLAIN      NUL user NUL password
    AMQPLAIN   a field table without its size prefix, containing LOGIN and PASSWORD
    EXTERNAL   empty: the name is in the client's TLS certificate

Each mechanism takes one response and no challenge. The user name is decoded to a string; the
password stays bytes, since it is only hashed. A malformed response raises error 502, although
RabbitMQ does not send it at this stage of the handshake.

Source: RFC 4616; RabbitMQ's `rabbit_auth_mechanism_plain`, `rabbit_auth_mechanism_amqplain`,
`rabbit_auth_mechanism_ssl`.
"""

from collections.abc import Callable, Mapping
from typing import Final, final

from amqbroker.errors import syntax_error

PLAIN: Final = "PLAIN"
AMQPLAIN: Final = "AMQPLAIN"
EXTERNAL: Final = "EXTERNAL"

# The mechanisms that a listener offers by default, in order of preference.
MECHANISMS: Final = (PLAIN, AMQPLAIN)


@final
class Credentials:
    """The user name and password that a client presents at login."""

    def __init__(self, user: str, password: bytes, host: str = "") -> None:
        self.user = user
        self.password = password
        # The client's address, for access control. It is empty for the control socket.
        self.host = host
        # Whether the name comes from a verified client certificate, so that there is no password.
        self.is_certified = False


def read_response(
    mechanism: str, response: bytes, decode_table: Callable[[bytes], Mapping[str, object]]
) -> Credentials:
    """Extract the credentials from a PLAIN or AMQPLAIN response.

    `decode_table` decodes a size-prefixed field table; its exceptions propagate.
    """
    if mechanism == AMQPLAIN:
        return read_amqplain(decode_table(len(response).to_bytes(4, "big") + response))
    assert mechanism == PLAIN, f"{mechanism} was not offered"
    return read_plain(response)


def offered_mechanisms(mechanisms: tuple[str, ...], has_certificate: bool) -> list[str]:
    """Return the subset of a listener's mechanisms to offer to a client.

    EXTERNAL is offered only to clients with a certificate, because py-amqp always selects it when
    it is available.
    """
    return [each for each in mechanisms if each != EXTERNAL or has_certificate]


def read_plain(response: bytes) -> Credentials:
    """Parse a PLAIN response. The authorization identity before the first NUL must be empty."""
    parts = response.split(b"\x00")
    if len(parts) != 3 or parts[0]:
        raise syntax_error("PLAIN response is not NUL user NUL password")
    return Credentials(decode_user_name(parts[1]), parts[2])


def read_amqplain(table: Mapping[str, object]) -> Credentials:
    """Extract LOGIN and PASSWORD from an AMQPLAIN table, ignoring other entries."""
    user = table.get("LOGIN")
    password = table.get("PASSWORD")
    if not isinstance(user, str | bytes) or not isinstance(password, str | bytes):
        raise syntax_error("AMQPLAIN auth info is missing LOGIN or PASSWORD field")
    name = decode_user_name(user) if isinstance(user, bytes) else user
    return Credentials(name, password if isinstance(password, bytes) else password.encode())


def decode_user_name(raw: bytes) -> str:
    """Decode a user name. Invalid UTF-8 becomes U+FFFD, so that the name matches no user."""
    return raw.decode(errors="replace")
