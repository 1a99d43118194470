"""The connection handshake: protocol header, start, tune, open.

    HEADER_DUE --AMQP 0 0 9 1--> STARTING --start-ok--> SECURING --login accepted--> TUNING
               --anything else--> refused                                               |
                                               RUNNING <--open-- OPENING <--tune-ok-----+

`Handshake` enforces the order and validates the client's values. Its caller authenticates the user
and selects the virtual host. An out-of-order method, an invalid value or an unknown mechanism
raises `ConnectionException` with RabbitMQ's text. During the handshake, RabbitMQ sends only the
error for tune-ok; for the others it just closes the socket.

Source: AMQP 0-9-1 sections 2.2.4 and 4.2.2; RabbitMQ's `rabbit_reader`.
"""

from collections.abc import Mapping
from typing import Final, final

from pamqp.base import Frame
from pamqp.common import FieldTable

from amqbroker import build
from amqbroker.errors import (
    ACCESS_REFUSED,
    ConnectionException,
    channel_error,
    command_invalid,
    not_allowed,
)
from amqbroker.wire.frames import FRAME_SIZE_MIN
from amqbroker.wire.methods import (
    ConnectionOpen,
    ConnectionStart,
    ConnectionStartOk,
    ConnectionTune,
    ConnectionTuneOk,
    encode_method,
)

# Handshake states.
HEADER_DUE: Final = 0
STARTING: Final = 1
SECURING: Final = 2
TUNING: Final = 3
OPENING: Final = 4
RUNNING: Final = 5
# RabbitMQ's name for each handshake state, as it appears in 504 errors.
STATE_NAMES: Final = ("pre_init", "starting", "securing", "tuning", "opening", "running")

# Results of checking the protocol header.
MORE: Final = 0
ACCEPTED: Final = 1
REFUSED: Final = 2

HEADER_SIZE: Final = 8
PROTOCOL_HEADER: Final = b"AMQP\x00\x00\x09\x01"
# The server property `platform` of a broker that is not compiled.
INTERPRETED_PLATFORM: Final = "Python (interpreted)"
# The protocol header of AMQP 0-9 clients, which are served exactly like 0-9-1 clients.
PROTOCOL_HEADER_0_9: Final = b"AMQP\x01\x01\x00\x09"

TLS_HANDSHAKE: Final = b"\x16\x03"
HTTP_PREFIXES: Final = (
    b"GET ",
    b"HEAD ",
    b"POST ",
    b"PUT ",
    b"DELETE ",
    b"OPTIONS ",
    b"CONNECT ",
    b"PATCH ",
    b"PRI * ",
)
PROXY_PREFIXES: Final = (b"PROXY ", b"\r\n\r\n\x00\r\n")

# Announces that this broker hides link ids from consumers (queues/link_ids.py).
LINK_IDS_CAPABILITY: Final = "link_ids"
# From a server, announces the consumer argument `x-link` (queues/consumers.py) and ordered
# publishing (sessions/publish/confirms.py). From a client, requests ordered publishing.
ORDERED_LINKS_CAPABILITY: Final = "ordered_links"
# The client properties that other cluster nodes learn, so that they can describe a consumer.
SHARED_CLIENT_PROPERTIES: Final = ("connection_name", "product", "version")
CAPABILITIES: Final = (
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
    "accept_consumer_cancel_ok",
    LINK_IDS_CAPABILITY,
    ORDERED_LINKS_CAPABILITY,
)

CONNECTION_CLASS: Final = 10
TUNE_METHOD: Final = 30
# The lowest valid channel_max. Channel 0 is reserved for the connection itself.
CHANNEL_MAX_MIN: Final = 1


@final
class HeaderVerdict:
    """The result of checking the protocol header.

    If `verdict` is MORE, wait for more bytes. If it is ACCEPTED, `rest` holds the bytes after the
    header. If it is REFUSED, send `reply`, close the socket and log `diagnosis`.
    """

    def __init__(self, verdict: int, rest: bytes, answer: bytes, diagnosis: str) -> None:
        self.verdict = verdict
        self.rest = rest
        self.reply = answer
        self.diagnosis = diagnosis


@final
class Offer:
    """The limits and properties that the server proposes to every client.

    A limit of 0 means unlimited, and a heartbeat of 0 disables heartbeats. `mechanisms` lists the
    SASL mechanisms in order of preference. `properties` is the complete server-properties table.
    """

    def __init__(
        self,
        properties: FieldTable,
        mechanisms: list[str],
        channel_max: int,
        frame_max: int,
        heartbeat_s: int,
    ) -> None:
        self.properties = properties
        self.mechanisms = mechanisms
        self.channel_max = channel_max
        self.frame_max = frame_max
        self.heartbeat_s = heartbeat_s
        # The encoded connection.start frame, by the cluster name in it. At most one is kept.
        self.start_frames: dict[str, bytes] = {}

    def with_mechanisms(self, mechanisms: list[str]) -> Offer:
        """Return a copy of this offer with different SASL mechanisms."""
        return Offer(
            self.properties, mechanisms, self.channel_max, self.frame_max, self.heartbeat_s
        )


@final
class ClientHello:
    """The contents of connection.start-ok: client properties, SASL mechanism and response."""

    def __init__(self, frame: ConnectionStartOk) -> None:
        properties = frame.client_properties
        capabilities = properties.get("capabilities")
        if not isinstance(capabilities, dict):
            capabilities = {}
        self.properties = properties
        self.mechanism: str = frame.mechanism
        self.response: bytes = long_string_bytes(frame.response)
        self.connection_name = string_field(properties, "connection_name")
        # The name of the Celery worker that uses the connection
        # (sessions/monitoring/celery_names.py).
        self.worker_name = ""
        self.product = string_field(properties, "product")
        self.version = string_field(properties, "version")
        self.platform = string_field(properties, "platform")
        self.consumer_cancel_notify = capabilities.get("consumer_cancel_notify") is True
        self.is_link = capabilities.get(ORDERED_LINKS_CAPABILITY) is True
        self.connection_blocked = capabilities.get("connection.blocked") is True
        self.authentication_failure_close = capabilities.get("authentication_failure_close") is True

    def description(self) -> str:
        """Return the name by which an operator can best recognize the client."""
        return self.connection_name or self.worker_name or self.library()

    def library(self) -> str:
        """Return the name and version of the client library, as far as the client has sent them."""
        return f"{self.product} {self.version}".strip()


@final
class Tuning:
    """The negotiated limits. A limit of 0 means unlimited; a heartbeat of 0 means disabled."""

    def __init__(self, channel_max: int, frame_max: int, heartbeat_s: int) -> None:
        self.channel_max = channel_max
        self.frame_max = frame_max
        self.heartbeat_s = heartbeat_s


@final
class Handshake:
    """The handshake state machine of one connection."""

    def __init__(self, offer: Offer) -> None:
        self.offer = offer
        self.state = HEADER_DUE
        self._header_buffer = b""

    def receive_header(self, data: bytes) -> HeaderVerdict:
        """Buffer `data` and check the protocol header. If accepted, the caller sends `start()`."""
        self._header_buffer += data
        verdict = check_header(self._header_buffer)
        if verdict.verdict == ACCEPTED:
            self._header_buffer = b""
            self.state = STARTING
        return verdict

    def start(self, cluster_name: str) -> ConnectionStart:
        """Return the connection.start method, with the cluster's current name."""
        return ConnectionStart(
            version_major=0,
            version_minor=9,
            server_properties={**self.offer.properties, "cluster_name": cluster_name},
            mechanisms=" ".join(self.offer.mechanisms),
            locales="en_US",
        )

    def encoded_start(self, cluster_name: str) -> bytes:
        """Return `start()` as a frame, which is encoded only once for all clients."""
        frame = self.offer.start_frames.get(cluster_name)
        if frame is None:
            frame = encode_method(0, self.start(cluster_name))
            self.offer.start_frames = {cluster_name: frame}
        return frame

    def start_ok_received(self, frame: Frame) -> ClientHello:
        """Handle connection.start-ok. The caller verifies the login, then calls `authenticated`."""
        if self.state != STARTING or not isinstance(frame, ConnectionStartOk):
            raise self.out_of_order(frame)
        hello = ClientHello(frame)
        if hello.mechanism not in self.offer.mechanisms:
            raise attribute_to_method(
                command_invalid(f"unknown authentication mechanism '{hello.mechanism}'"),
                frame,
            )
        self.state = SECURING
        return hello

    def authenticated(self) -> ConnectionTune:
        """Record a successful login and return the connection.tune method to send."""
        assert self.state == SECURING, f"authenticated in state {self.state}"
        self.state = TUNING
        return ConnectionTune(
            channel_max=self.offer.channel_max,
            frame_max=self.offer.frame_max,
            heartbeat=self.offer.heartbeat_s,
        )

    def tune_ok_received(self, frame: Frame) -> Tuning:
        """Return the client's limits. Raises 530 if they are out of the allowed range."""
        if self.state != TUNING or not isinstance(frame, ConnectionTuneOk):
            raise self.out_of_order(frame)
        check_limit("frame_max", FRAME_SIZE_MIN, self.offer.frame_max, frame.frame_max)
        check_limit("channel_max", CHANNEL_MAX_MIN, self.offer.channel_max, frame.channel_max)
        self.state = OPENING
        return Tuning(frame.channel_max, frame.frame_max, frame.heartbeat)

    def requested_vhost(self, frame: Frame) -> str:
        """Return the virtual host that connection.open requests, without changing the state."""
        if self.state != OPENING or not isinstance(frame, ConnectionOpen):
            raise self.out_of_order(frame)
        return frame.virtual_host

    def open_received(self, frame: Frame) -> str:
        """Handle connection.open and return the name of the requested virtual host."""
        name = self.requested_vhost(frame)
        self.state = RUNNING
        return name

    def out_of_order(self, frame: Frame) -> ConnectionException:
        """Return the 504 error for a method that is not allowed in the current state."""
        return attribute_to_method(unexpected_method(self.state_name()), frame)

    def state_name(self) -> str:
        """Return RabbitMQ's name for the current state."""
        return STATE_NAMES[self.state]


def check_header(data: bytes) -> HeaderVerdict:
    """Check whether the bytes received so far start with a supported protocol header."""
    if len(data) < HEADER_SIZE:
        return HeaderVerdict(MORE, b"", b"", "")
    header = data[:HEADER_SIZE]
    if header in (PROTOCOL_HEADER, PROTOCOL_HEADER_0_9):
        return HeaderVerdict(ACCEPTED, data[HEADER_SIZE:], b"", "")
    return HeaderVerdict(REFUSED, b"", PROTOCOL_HEADER, diagnose(header))


def diagnose(header: bytes) -> str:
    """Guess which protocol sent this invalid header, and describe it for the log."""
    if header.startswith(TLS_HANDSHAKE):
        return "a TLS client hello on a port without TLS"
    if header.startswith(HTTP_PREFIXES):
        return "an HTTP request on an AMQP port"
    if header.startswith(PROXY_PREFIXES):
        return "a PROXY protocol header from an address that is not listed in proxy_protocol"
    if header.startswith(b"AMQP"):
        version = " ".join(str(byte) for byte in header[4:])
        if header[5:] == b"\x01\x00\x00":
            return f"an AMQP 1.0 client (AMQP {version}), this is an AMQP 0-9-1 port"
        return f"an unsupported protocol version (AMQP {version})"
    return f"not AMQP, it began with {header!r}"


def server_properties(
    product: str, version: str, cluster_name: str, extra: Mapping[str, str]
) -> FieldTable:
    """Return the server-properties table with sorted keys. `extra` overrides the defaults.

    Clients enable features based on `capabilities`; kombu also checks the product and version.
    """
    capabilities: FieldTable = dict.fromkeys(CAPABILITIES, True)
    properties: FieldTable = {
        "capabilities": capabilities,
        "cluster_name": cluster_name,
        "copyright": "The amqbroker authors",
        "information": "Licensed under the Apache License 2.0",
        "platform": "Python" if build() == "compiled" else INTERPRETED_PLATFORM,
        "product": product,
        "version": version,
    }
    properties.update(extra)
    return {key: properties[key] for key in sorted(properties)}


def check_limit(field: str, minimum: int, offered: int, requested: int) -> None:
    """Raise a 530 error if `requested` is below `minimum` or above `offered`. 0 means no limit."""
    if requested != 0 and requested < minimum:
        relation, bound, limit = "lower", "minimum", minimum
    elif offered != 0 and (requested == 0 or requested > offered):
        relation, bound, limit = "higher", "maximum", offered
    else:
        return
    detail = " (no limit)" if field == "channel_max" and requested == 0 else ""
    error = not_allowed(
        f"negotiated {field} = {requested}{detail} is {relation} "
        f"than the {bound} allowed value ({limit})"
    )
    error.class_id = CONNECTION_CLASS
    error.method_id = TUNE_METHOD
    raise error


def unexpected_method(state: str) -> ConnectionException:
    """Return the 504 error for a connection method in the wrong state."""
    return channel_error(f"unexpected method in connection state {state}")


def login_refused(mechanism: str) -> ConnectionException:
    """Return the 403 error for a failed login.

    It is sent only to clients with the `authentication_failure_close` capability.
    """
    return ConnectionException(
        ACCESS_REFUSED,
        f"Login was refused using authentication mechanism {mechanism}. "
        "For details see the broker logfile.",
    )


def attribute_to_method(error: ConnectionException, frame: Frame) -> ConnectionException:
    """Set the error's class and method ids to those of the offending frame, and return it."""
    error.class_id = frame.index >> 16
    error.method_id = frame.index & 0xFFFF
    return error


def long_string_bytes(long_string: str | None) -> bytes:
    """Return the original bytes of a decoded long string, even if they are not valid UTF-8."""
    return (long_string or "").encode(errors="surrogateescape")


def string_field(table: FieldTable, key: str) -> str:
    """Return a string field of a table, or "" if it is missing or has another type."""
    value = table.get(key)
    return value if isinstance(value, str) else ""
