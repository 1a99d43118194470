"""Accepts connections on TLS listeners and performs their handshakes.

asyncio's own TLS servers neither report why a handshake failed nor allow replacing the context, so
the sockets are accepted here. A successful handshake creates a `ClientProtocol`. A failed one is
logged with OpenSSL's reason.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
import time
from collections.abc import Coroutine, Mapping
from typing import Final, cast, final

from amqbroker.auth.certificates import (
    DISTINGUISHED_NAME,
    TlsPeer,
    certificate_name,
    distinguished_name,
)
from amqbroker.node import PeerInfo
from amqbroker.server.connection import address_of
from amqbroker.server.linger import CLOSE_TIMEOUT_S
from amqbroker.server.protocol import ClientProtocol
from amqbroker.server.runner import Runner
from amqbroker.server.tls import Certificates

# Explanations of OpenSSL's reason codes. The ALERT codes are sent by the client.
REASONS: Final = {
    "HTTP_REQUEST": "an HTTP request on a TLS port",
    "NO_SHARED_CIPHER": "the client and the broker have no cipher in common",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the client sent no certificate, but one is required",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the client did not accept the broker's certificate",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "the client says that the broker's certificate has expired",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "the client did not accept the broker's certificate",
    "TLSV1_ALERT_UNKNOWN_CA": "the client does not trust the issuer of the broker's certificate",
    "UNSUPPORTED_PROTOCOL": "the client supports only outdated TLS versions",
    "VERSION_TOO_LOW": "the client supports only outdated TLS versions",
}
# OpenSSL's reason codes for non-TLS input, which vary with its version and with the input.
NON_TLS_REASONS: Final = (
    "WRONG_VERSION_NUMBER",
    "UNKNOWN_PROTOCOL",
    "UNEXPECTED_MESSAGE",
    "HTTP_REQUEST",
)
# The delay before accepting again after an error, such as running out of file descriptors.
ACCEPT_RETRY_S: Final = 1.0

logger = logging.getLogger("amqbroker")


@final
class TlsHandshakes:
    """The accept loops and pending handshakes of all TLS listeners."""

    def __init__(self, runner: Runner, certificates: Certificates, timeout_s: float) -> None:
        self._runner = runner
        self._certificates = certificates
        self.timeout_s = timeout_s
        self._tasks: set[asyncio.Task[None]] = set()

    def accept(self, listening: socket.socket, mechanisms: tuple[str, ...]) -> None:
        """Start accepting connections on this socket."""
        self._start_task(self._accept_loop(listening, mechanisms))

    def close(self) -> None:
        """Stop accepting connections and cancel the handshakes in progress."""
        for task in self._tasks:
            task.cancel()

    def _start_task(self, coroutine: Coroutine[None, None, None]) -> None:
        task = self._runner.loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _accept_loop(self, listening: socket.socket, mechanisms: tuple[str, ...]) -> None:
        while True:
            try:
                accepted, _ = await self._runner.loop.sock_accept(listening)
            except OSError as error:
                logger.error("cannot accept a TLS connection: %s", error)
                await asyncio.sleep(ACCEPT_RETRY_S)
            else:
                limit = self._runner.file_limit
                if not limit.admit(accepted.fileno(), connection_name(accepted)):
                    accepted.close()
                    continue
                self._start_task(self._handshake(accepted, mechanisms))

    async def _handshake(self, accepted: socket.socket, mechanisms: tuple[str, ...]) -> None:
        started_at = self._runner.now
        name = connection_name(accepted)
        try:
            await self._runner.loop.connect_accepted_socket(
                lambda: ClientProtocol(
                    self._runner,
                    mechanisms,
                    lambda transport: self._describe_peer(transport, started_at),
                ),
                accepted,
                ssl=self._certificates.context,
                ssl_handshake_timeout=self.timeout_s,
                ssl_shutdown_timeout=CLOSE_TIMEOUT_S,
            )
        except OSError as error:
            self._log_failure(name, error)

    def _describe_peer(self, transport: asyncio.BaseTransport, started_at: float) -> TlsPeer:
        tls = cast("ssl.SSLObject", transport.get_extra_info("ssl_object"))
        cipher = tls.cipher()
        # getpeercert() returns an empty dict for a certificate that was not verified.
        certificate = tls.getpeercert() or {}
        return TlsPeer(
            tls.version() or "",
            cipher[0] if cipher else "",
            bool(certificate),
            self._user_name(tls, certificate),
            self._runner.now - started_at,
            seconds_until_expiry(certificate),
        )

    def _user_name(self, tls: ssl.SSLObject, certificate: Mapping[str, object]) -> str:
        """Return the user name from a verified client certificate, or "" if there is none."""
        kind = self._certificates.tls.certificate_name
        if kind != DISTINGUISHED_NAME:
            return certificate_name(certificate, kind)
        encoded = tls.getpeercert(binary_form=True) if certificate else None
        return distinguished_name(encoded) if encoded else ""

    def _log_failure(self, name: str, error: OSError) -> None:
        if isinstance(error, ConnectionAbortedError):
            explanation = f"no TLS handshake within {self.timeout_s:g} s"
        elif isinstance(error, ssl.SSLError):
            explanation = self._describe_error(error)
        else:
            # Load balancers probe the port by connecting and closing immediately.
            logger.debug(
                "connection %s closed before the TLS handshake completed",
                name,
                extra={"connection": name},
            )
            return
        logger.warning("connection %s refused: %s", name, explanation, extra={"connection": name})

    def _describe_error(self, error: ssl.SSLError) -> str:
        if isinstance(error, ssl.SSLCertVerificationError):
            file = self._certificates.tls.ca_certificates
            return (
                f"the client's certificate is not accepted: {error.verify_message} "
                f"(the trusted CAs are in {file})"
            )
        reason = error.reason or ""
        if reason in REASONS:
            return f"{REASONS[reason]} ({reason})"
        if reason in NON_TLS_REASONS:
            return f"non-TLS data on a TLS port; is the client configured for TLS? ({reason})"
        return f"the TLS handshake failed ({reason or error})"


def connection_name(accepted: socket.socket) -> str:
    """Return the connection's name for log lines, made of the peer's and the local address."""
    try:
        host, port = address_of(accepted.getpeername())
    except OSError:
        host, port = "unknown", 0  # The peer has already disconnected.
    return str(PeerInfo(host, port, *address_of(accepted.getsockname())))


def seconds_until_expiry(certificate: Mapping[str, object]) -> float:
    """Return the seconds until a verified certificate expires, or 0 without a certificate."""
    until = certificate.get("notAfter")
    return ssl.cert_time_to_seconds(until) - time.time() if isinstance(until, str) else 0.0
