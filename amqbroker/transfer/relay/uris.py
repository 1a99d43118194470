"""Parses AMQP URIs: `amqp[s]://[user[:password]@][host[:port]][/vhost][?option=value&...]`.

A URI without a host names a virtual host of this broker. No error message quotes the URI, because
a malformed URI may have its password anywhere.

Source: RabbitMQ's "URI Specification" and "URI Query Parameters".
"""

import re
from dataclasses import dataclass, field
from typing import Final, override
from urllib.parse import SplitResult, quote, unquote, urlsplit

from amqbroker.wire.frames import FRAME_SIZE_MIN

DEFAULT_PORTS: Final = {"amqp": 5672, "amqps": 5671}
URI_LENGTH_MAX: Final = 8192
# A link uses one channel for declarations and one for messages.
CHANNELS_NEEDED: Final = 2
_HOST: Final = re.compile(r"[\w.-]{1,253}|[0-9a-f:.]+(%[\w.-]+)?")


class InvalidUriError(ValueError):
    """A malformed URI. The message says which part is wrong."""


@dataclass(frozen=True)
class TlsOptions:
    """The TLS options of an `amqps` URI. Empty strings select the defaults."""

    verifies_peer: bool = True
    # The name to send in the handshake and to expect in the certificate, instead of the host.
    server_name: str = ""
    ca_file: str = ""
    certificate_file: str = ""
    key_file: str = ""
    key_password: str = field(default="", repr=False)
    # False for `server_name_indication=disable`: no name is sent, and none is checked.
    uses_server_name: bool = True


@dataclass(frozen=True)
class Uri:
    """A parsed AMQP URI. `str()` omits the credentials and options, and is safe to display."""

    # The host, or "" for this broker.
    host: str = ""
    port: int = 0
    vhost: str = "/"
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    password_file: str = ""
    mechanism: str = "PLAIN"
    heartbeat_s: int = 10
    connect_timeout_s: float = 60.0
    # The largest frame to accept; 0 leaves the choice to the server.
    frame_max: int = 0
    tls: TlsOptions | None = None
    display: str = "amqp://"

    @override
    def __str__(self) -> str:
        return self.display

    @property
    def is_local(self) -> bool:
        """Whether the URI names a virtual host of this broker."""
        return not self.host

    @property
    def tls_name(self) -> str | None:
        """The name to expect in the server's certificate: "" for any, or None without TLS."""
        if self.tls is None:
            return None
        return (self.tls.server_name or self.host) if self.tls.uses_server_name else ""

    def files(self) -> list[str]:
        """Return the paths of the files that connecting to this URI reads."""
        tls = self.tls or TlsOptions()
        paths = (self.password_file, tls.ca_file, tls.certificate_file, tls.key_file)
        return [path for path in paths if path]


def local_uri(vhost: str) -> Uri:
    """Return the URI of a virtual host of this broker."""
    return Uri(vhost=vhost, display=f"amqp:///{quote(vhost, safe='')}")


def parse_uri(text: str, default_vhost: str = "/") -> Uri:
    """Parse an AMQP URI, or raise `InvalidUriError`. Unknown options are ignored.

    `default_vhost` is the virtual host of a URI without a path.
    """
    parts = _split(text)
    host, port = _address(parts)
    options = _options(parts.query)
    if not host and (parts.scheme == "amqps" or "password_file" in options):
        raise InvalidUriError("TLS and password_file need a host")
    mechanism = options.get("auth_mechanism", "plain").upper()
    if mechanism not in ("PLAIN", "AMQPLAIN", "EXTERNAL"):
        raise InvalidUriError("auth_mechanism must be plain or external")
    _number(options, "channel_max", 0, CHANNELS_NEEDED, 0xFFFF)
    return Uri(
        host=host,
        port=port,
        vhost=_vhost(parts.path) if parts.path else default_vhost,
        user=_decode(parts.username, "user name") if parts.username else None,
        password=None if parts.password is None else _decode(parts.password, "password"),
        password_file=options.get("password_file", ""),
        mechanism="EXTERNAL" if mechanism == "EXTERNAL" else "PLAIN",
        heartbeat_s=_number(options, "heartbeat", Uri.heartbeat_s, 1, 0xFFFF),
        connect_timeout_s=(
            _number(options, "connection_timeout", 0, 1, 86_400_000) / 1000 or Uri.connect_timeout_s
        ),
        frame_max=_number(options, "frame_max", 0, FRAME_SIZE_MIN, 0x7FFFFFFF),
        tls=_tls_options(options) if parts.scheme == "amqps" else None,
        display=f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}",
    )


def _split(text: str) -> SplitResult:
    if len(text) > URI_LENGTH_MAX:
        raise InvalidUriError(f"it is longer than {URI_LENGTH_MAX} characters")
    if not text.startswith(("amqp://", "amqps://")):
        raise InvalidUriError("it must start with amqp:// or amqps://")
    if not text.isprintable():
        raise InvalidUriError("it contains a control character")
    try:
        parts = urlsplit(text)
    except ValueError:
        raise InvalidUriError("the host is malformed") from None
    # An unescaped / or ? ends the authority early, which would turn the start of a password into
    # the host and port, and display them.
    option_names = [pair.partition("=")[0] for pair in parts.query.split("&")]
    if "#" in text or "@" in parts.path or any("@" in name for name in option_names):
        raise InvalidUriError("/, ?, # and @ must be percent-encoded in names and passwords")
    return parts


def _address(parts: SplitResult) -> tuple[str, int]:
    try:
        port = parts.port
    except ValueError:
        port = 0
    if port == 0:
        raise InvalidUriError("the port must be a number from 1 to 65535")
    if not parts.hostname:
        if port is not None:
            raise InvalidUriError("it has a port but no host")
        return "", 0
    if not _HOST.fullmatch(parts.hostname):
        raise InvalidUriError("the host is malformed")
    return parts.hostname, port or DEFAULT_PORTS[parts.scheme]


def _vhost(path: str) -> str:
    if "/" in path[1:]:
        raise InvalidUriError("a / in the name of the virtual host must be written as %2F")
    name = _decode(path[1:], "virtual host")
    if len(name.encode()) > 255:
        raise InvalidUriError("the name of the virtual host is longer than 255 bytes")
    return name or "/"


def _options(query: str) -> dict[str, str]:
    pairs = (pair.partition("=") for pair in query.split("&") if pair)
    return {name: _decode(value, "value of an option") for name, _, value in pairs}


def _decode(text: str, part: str) -> str:
    try:
        decoded = unquote(text, errors="strict")
    except UnicodeDecodeError:
        raise InvalidUriError(f"the {part} is not valid UTF-8") from None
    if "\0" in decoded:
        raise InvalidUriError(f"the {part} contains a null character")
    return decoded


def _number(options: dict[str, str], name: str, default: int, low: int, high: int) -> int:
    """Return a numeric option, which is either 0 or between `low` and `high`."""
    text = options.get(name)
    if text is None:
        return default
    if not re.fullmatch("[0-9]{1,10}", text) or not (int(text) == 0 or low <= int(text) <= high):
        raise InvalidUriError(f"{name} must be 0 or a number from {low} to {high}")
    return int(text)


def _tls_options(options: dict[str, str]) -> TlsOptions:
    verify = options.get("verify", "verify_peer")
    if verify not in ("verify_peer", "verify_none"):
        raise InvalidUriError("verify must be verify_peer or verify_none")
    if "keyfile" in options and "certfile" not in options:
        raise InvalidUriError("keyfile needs certfile")
    server_name = options.get("server_name_indication", "")
    return TlsOptions(
        verifies_peer=verify == "verify_peer",
        server_name="" if server_name == "disable" else server_name,
        uses_server_name=server_name != "disable",
        ca_file=options.get("cacertfile", ""),
        certificate_file=options.get("certfile", ""),
        key_file=options.get("keyfile", ""),
        key_password=options.get("password", ""),
    )
