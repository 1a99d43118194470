"""Test certificates, and TLS brokers on both event loops.

asyncio and uvloop have separate TLS implementations. An in-process broker runs on asyncio, and a
broker in a subprocess runs on uvloop if it is installed.
"""

import logging
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pika
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from amqbroker.testing import broker
from tests.support.polling import WAIT_S, wait_until
from tests.support.process import broker_process

LOOPS = ["asyncio", "uvloop"]
PAST = datetime(2021, 3, 4, 5, 6, 7, tzinfo=UTC)
BEFORE = datetime(2020, 1, 1, tzinfo=UTC)
AFTER = datetime(2200, 1, 1, tzinfo=UTC)


class Authority:
    """A test CA that writes its certificates to files. With `above`, it is an intermediate CA."""

    def __init__(
        self, directory: Path, name: str = "authority", above: Authority | None = None
    ) -> None:
        self._directory = directory
        self._ca = trustme.CA() if above is None else above._ca.create_child_ca()
        self.file = str(directory / f"{name}.pem")
        self._ca.cert_pem.write_to_path(self.file)

    def issue(
        self, name: str, *identities: str, expired: bool = False, file_name: str | None = None
    ) -> tuple[str, str]:
        """Issue a certificate and return its file and key file. The default identity is
        localhost.
        """
        leaf = self._ca.issue_cert(
            *(identities or ("localhost", "127.0.0.1")),
            common_name=name,
            not_before=BEFORE,
            not_after=PAST if expired else None,
        )
        certificate = self._directory / f"{file_name or name}.pem"
        key = self._directory / f"{file_name or name}.key"
        certificate.write_bytes(b"".join(blob.bytes() for blob in leaf.cert_chain_pems))
        leaf.private_key_pem.write_to_path(str(key))
        return str(certificate), str(key)

    def client(self, certificate: tuple[str, str] | None = None) -> ssl.SSLContext:
        """Return a client context that trusts this CA and optionally presents a certificate."""
        context = ssl.create_default_context(cafile=self.file)
        if certificate is not None:
            context.load_cert_chain(*certificate)
        return context

    def tls(self, **settings: object) -> dict[str, object]:
        """Return the `tls` configuration section for a broker with a certificate from this CA."""
        certificate, key = self.issue("broker")
        return {"certificate": certificate, "key": key, **settings}


class PlainAuthority:
    """A minimal CA for client certificates, without key identifiers or key usage extensions.

    Simple `openssl` recipes produce such CAs. Subjects use RFC 4514 syntax: `CN=ann,O=Firm`.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name.from_rfc4514_string("CN=plain authority")
        self.file = str(directory / "plain.pem")
        Path(self.file).write_bytes(self._signed(self._name, self._key, is_authority=True))

    def issue(self, subject: str | x509.Name, *usages: x509.ObjectIdentifier) -> tuple[str, str]:
        """Issue a certificate and return its file and key file."""
        name = x509.Name.from_rfc4514_string(subject) if isinstance(subject, str) else subject
        key = ec.generate_private_key(ec.SECP256R1())
        return self._write(self._signed(name, key, *usages, is_authority=False), key)

    def identity(self) -> tuple[str, str]:
        """Return the files of the CA's own self-signed certificate and of its key."""
        return self._write(Path(self.file).read_bytes(), self._key)

    def _write(self, certificate: bytes, key: ec.EllipticCurvePrivateKey) -> tuple[str, str]:
        certificate_file, key_file = self._directory / "client.pem", self._directory / "client.key"
        certificate_file.write_bytes(certificate)
        key_file.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
        return str(certificate_file), str(key_file)

    def _signed(
        self,
        name: x509.Name,
        key: ec.EllipticCurvePrivateKey,
        *usages: x509.ObjectIdentifier,
        is_authority: bool,
    ) -> bytes:
        builder = x509.CertificateBuilder(self._name, name, key.public_key())
        builder = builder.serial_number(x509.random_serial_number())
        builder = builder.not_valid_before(BEFORE).not_valid_after(AFTER)
        if usages:
            builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        if is_authority:
            constraints = x509.BasicConstraints(ca=True, path_length=None)
            builder = builder.add_extension(constraints, critical=False)
        return builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


class Running:
    """The ports and the log of a running broker with a TLS listener."""

    def __init__(self, port: int, tls_port: int, lines: Callable[[], list[str]]) -> None:
        self.port = port
        self.tls_port = tls_port
        self._lines = lines

    def expect_log(self, text: str) -> str:
        """Wait for a log line that contains this text, and return it."""
        wait_until(lambda: bool(self._find(text)), f"a line with {text!r}")
        return self._find(text)

    def _find(self, text: str) -> str:
        return next((line for line in self._lines() if text in line), "")

    def connect(
        self,
        context: ssl.SSLContext | None,
        credentials: object = None,
        port: int | None = None,
    ) -> pika.BlockingConnection:
        """Open a pika connection, using TLS if a context is given."""
        options = None if context is None else pika.SSLOptions(context, "localhost")
        usual = self.port if context is None else self.tls_port
        return pika.BlockingConnection(
            pika.ConnectionParameters(
                "127.0.0.1",
                usual if port is None else port,
                ssl_options=options,
                credentials=credentials or pika.PlainCredentials("guest", "guest"),
                socket_timeout=WAIT_S,
                stack_timeout=WAIT_S,
                blocked_connection_timeout=WAIT_S,
            )
        )


class _LogCollector(logging.Handler):
    """Collects the log lines of an in-process broker."""

    def __init__(self) -> None:
        super().__init__(logging.DEBUG)
        self.lines: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(f"{record.levelname} {record.getMessage()}")


@contextmanager
def running(loop: str, directory: Path, **settings: object) -> Iterator[Running]:
    """Run a broker with a plain and a TLS listener on the named event loop."""
    settings = {"tls_listeners": ["127.0.0.1:0"], **settings}
    if loop == "uvloop":
        with broker_process(directory / "data", **settings) as process:
            assert not process.failed, process.lines
            yield Running(process.port, process.tls_port, lambda: process.lines)
        return
    logger = logging.getLogger("amqbroker")
    kept, level = _LogCollector(), logger.level
    logger.addHandler(kept)
    logger.setLevel(logging.DEBUG)
    try:
        with broker(**settings) as inside:
            yield Running(inside.port, inside.tls_port, lambda: kept.lines)
    finally:
        logger.removeHandler(kept)
        logger.setLevel(level)


def serial_of(port: int, authority: Authority) -> object:
    """Return the serial number of the certificate that the broker presents."""
    raw = socket.create_connection(("127.0.0.1", port), timeout=WAIT_S)
    with authority.client().wrap_socket(raw, server_hostname="localhost") as client:
        certificate = client.getpeercert()
        assert certificate is not None
        return certificate["serialNumber"]
