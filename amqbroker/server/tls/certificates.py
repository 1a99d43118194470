"""Creates TLS contexts from the configured files.

Problems with the files are detected before the first handshake and reported with the name of the
setting. An expired certificate is not a configuration error: the broker starts with a warning,
because some clients accept it and the others report the problem themselves.
"""

import ssl
from typing import Final

from amqbroker.config import NodeTls, Tls
from amqbroker.config.model import INTERMEDIATES_MAX
from amqbroker.server.tls.chains import limit_chains
from amqbroker.server.tls.clients import VERIFY_FLAGS, client_context
from amqbroker.small_files import read_small_file
from amqbroker.transfer.relay.uris import TlsOptions

VERSIONS: Final = {"1.2": ssl.TLSVersion.TLSv1_2, "1.3": ssl.TLSVersion.TLSv1_3}
VERIFY_MODES: Final = {
    "none": ssl.CERT_NONE,
    "optional": ssl.CERT_OPTIONAL,
    "required": ssl.CERT_REQUIRED,
}
PRIVATE_KEY: Final = "PRIVATE KEY-----"
KEY_MISMATCH_REASONS: Final = ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH")


class TlsError(Exception):
    """The `tls` section is invalid. `problems` lists pairs of a setting and its error."""

    def __init__(self, problems: list[tuple[str, str]], section: str = "tls") -> None:
        super().__init__("; ".join(f"{section}.{key}: {text}" for key, text in problems))
        self.problems = problems


class _MissingPasswordError(Exception):
    """The private key is encrypted, but no password is configured."""


def make_context(tls: Tls) -> ssl.SSLContext:
    """Create the server-side TLS context. Raises TlsError listing all problems found."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.minimum_version = VERSIONS[tls.version_min]
    # Disable session tickets, as RabbitMQ does: Java's NIO clients mistake one for the end of the
    # stream.
    context.num_tickets = 0
    context.verify_flags = VERIFY_FLAGS
    if tls.complete_chains:
        context.verify_flags &= ~ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
    problems = _load_certificate(context, tls)
    if uses_authorities(tls):
        # OpenSSL also builds the broker's chain from these, if its certificate comes without one.
        problems += _load_authorities(context, tls.ca_certificates)
    if tls.client_certificates != "none":
        context.verify_mode = VERIFY_MODES[tls.client_certificates]
        if tls.intermediates_max < INTERMEDIATES_MAX or tls.complete_chains:
            limit_chains(context, tls.intermediates_max, needs_issuer=tls.complete_chains)
    if tls.ciphers:
        try:
            context.set_ciphers(tls.ciphers)
        except ssl.SSLError:
            problems.append(
                ("ciphers", f"no known cipher in {tls.ciphers!r}; a valid example is ECDHE+AESGCM")
            )
    if problems:
        raise TlsError(problems)
    return context


def uses_authorities(tls: Tls) -> bool:
    """Return whether a listener with these settings loads `ca_certificates`."""
    return tls.client_certificates != "none" or (tls.complete_chains and bool(tls.ca_certificates))


def mutual_tls(tls: NodeTls) -> Tls:
    """Convert a node's TLS settings to the general form."""
    return Tls(
        certificate=tls.certificate,
        key=tls.key,
        key_password=tls.key_password,
        ca_certificates=tls.ca_certificates,
        client_certificates="required",
    )


def make_node_contexts(tls: Tls) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the server and client contexts for mutual TLS between nodes. Raises TlsError."""
    return make_context(tls), make_client_context(tls)


def make_client_context(tls: Tls) -> ssl.SSLContext:
    """Create a node's client-side TLS context, with a certificate if one is configured.

    Only the configured CAs are trusted. Host names are not checked, because these CAs are private
    to the cluster. Raises TlsError.
    """
    context = client_context(trusts_system=False)
    context.check_hostname = False
    problems = _load_certificate(context, tls) if tls.certificate else []
    problems += _load_authorities(context, tls.ca_certificates)
    if problems:
        raise TlsError(problems)
    return context


def make_service_context(tls: Tls) -> ssl.SSLContext:
    """Create the context that verifies a login service. Raises TlsError."""
    try:
        return client_context(tls.ca_certificates)
    except OSError as error:
        text = f"cannot load {tls.ca_certificates}: {error.strerror}"
        raise TlsError([("ca_certificates", text)]) from None


def make_link_context(options: TlsOptions) -> ssl.SSLContext:
    """Create the TLS context for a link's `amqps` URI. Raises TlsError.

    Unless the URI names its own CAs, the system's are trusted.
    """
    context = client_context(trusts_system=options.verifies_peer and not options.ca_file)
    problems = []
    if options.certificate_file:
        files = Tls(
            certificate=options.certificate_file,
            key=options.key_file,
            key_password=options.key_password,
        )
        problems += _load_certificate(context, files)
    context.check_hostname = options.verifies_peer and options.uses_server_name
    if not options.verifies_peer:
        context.verify_mode = ssl.CERT_NONE
    elif options.ca_file:
        problems += _load_authorities(context, options.ca_file)
    if problems:
        raise TlsError(problems)
    return context


def _load_certificate(context: ssl.SSLContext, tls: Tls) -> list[tuple[str, str]]:
    def password() -> str:
        if not tls.key_password:
            raise _MissingPasswordError
        return tls.key_password

    key_setting, key_file = ("key", tls.key) if tls.key else ("certificate", tls.certificate)
    problems = [
        *_check_pem_file(
            "certificate", tls.certificate, "-----BEGIN CERTIFICATE-----", "a certificate"
        ),
        *_check_pem_file(key_setting, key_file, PRIVATE_KEY, "a private key"),
    ]
    if problems:
        return list(dict.fromkeys(problems))  # The certificate and key may share a file.
    try:
        context.load_cert_chain(tls.certificate, key_file, password)
    except _MissingPasswordError:
        return [("key_password", f"the key in {key_file} is encrypted: a password is required")]
    except (OSError, ValueError) as error:
        reason = getattr(error, "reason", None)
        if reason in KEY_MISMATCH_REASONS:
            text = f"{key_file} is not the key of the certificate in {tls.certificate}"
            return [(key_setting, text)]
        if tls.key_password and "ENCRYPTED" in _read(key_file):
            return [("key_password", f"wrong password for the key in {key_file}")]
        text = f"OpenSSL cannot use {tls.certificate} with the key in {key_file}: {error}"
        return [("certificate", text)]
    return []


def _load_authorities(context: ssl.SSLContext, file: str) -> list[tuple[str, str]]:
    key = "ca_certificates"
    problems = _check_pem_file(key, file, "-----BEGIN CERTIFICATE-----", "a certificate")
    if not problems:
        try:
            context.load_verify_locations(file)
        except OSError as error:
            problems = [(key, f"OpenSSL cannot use {file}: {error}")]
    return problems


def _check_pem_file(key: str, file: str, marker: str, expected: str) -> list[tuple[str, str]]:
    """Return a problem if the file is unreadable or lacks the PEM marker, else an empty list."""
    try:
        text = _read(file)
    except OSError as error:
        return [(key, f"{file} cannot be read: {error.strerror}")]
    if marker not in text:
        return [(key, f"{file} does not contain {expected}: expected a PEM file with {marker}")]
    return []


def _read(file: str) -> str:
    return read_small_file(file).decode("ascii", "replace")
