"""Issues a cluster's certificates, and checks those that the operator supplies."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from amqbroker.deployment.setup.files import SetupError
from amqbroker.small_files import read_small_file

AUTHORITY_DAYS: Final = 7305
# Apple's systems reject server certificates that are valid for more than 825 days.
NODE_DAYS: Final = 730
# Certificates are backdated, because the machines' clocks may differ.
_BACKDATING: Final = timedelta(days=1)
_PEM: Final = serialization.Encoding.PEM


class KeyPair(Struct, frozen=True):
    """A certificate, optionally followed by its chain, and its private key, in PEM format."""

    certificate: str
    key: str

    @classmethod
    def of(cls, pem: str) -> KeyPair:
        start = pem.index("-----BEGIN CERTIFICATE")
        return cls(pem[start:], pem[:start])

    def pem(self) -> str:
        return self.key + self.certificate


def new_authority(name: str, revision: int = 0) -> KeyPair:
    return _issue(None, name, AUTHORITY_DAYS, [], (revision,))


def issue_for_node(authority: KeyPair, hosts: Sequence[str], *revisions: int) -> KeyPair:
    """Issue a certificate for both ends of a connection.

    Its subject can hold the plan's revision, which `revision_of` reads back, and the required one.
    """
    usage = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    names = x509.SubjectAlternativeName(map(_general_name, dict.fromkeys(hosts)))
    return _issue(authority, hosts[0], NODE_DAYS, [x509.ExtendedKeyUsage(usage), names], revisions)


def issue_for_operator(authority: KeyPair, name: str) -> KeyPair:
    """Issue a certificate that needs no renewal: like an SSH key, it works while nodes list it."""
    usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])
    return _issue(authority, name, AUTHORITY_DAYS, [usage])


def revision_of(der: bytes) -> int:
    subject = x509.load_der_x509_certificate(der).subject
    found = subject.get_attributes_for_oid(NameOID.SERIAL_NUMBER)
    return int(found[0].value) if found else 0


def validity(pem: str) -> tuple[datetime, datetime]:
    certificate = x509.load_pem_x509_certificate(pem.encode())
    return certificate.not_valid_before_utc, certificate.not_valid_after_utc


def hosts_of(pem: str) -> list[str]:
    extensions = x509.load_pem_x509_certificate(pem.encode()).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [str(name.value) for name in names]


def covers(pair: KeyPair, host: str) -> bool:
    """Return whether the certificate is valid for a host name or address."""
    extensions = x509.load_pem_x509_certificate(pair.certificate.encode()).extensions
    accepted = (_general_name(host), x509.DNSName("*." + host.partition(".")[2]))
    return any(
        (x509.DNSName(name.value.lower()) if isinstance(name, x509.DNSName) else name) in accepted
        for extension in extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
        for name in extension.value
    )


def read_certificates(path: Path) -> str:
    """Return the certificates of a PEM file, without any key that it also holds."""
    try:
        found = x509.load_pem_x509_certificates(read_small_file(path))
    except ValueError:
        raise SetupError(f"{path} contains no certificate in PEM format") from None
    return "".join(each.public_bytes(_PEM).decode() for each in found)


def read_pair(certificate_file: Path, key_file: Path | None) -> KeyPair:
    """Read an unexpired certificate and its key, which may be in the same file."""
    certificate, key_file = read_certificates(certificate_file), key_file or certificate_file
    try:
        key = serialization.load_pem_private_key(read_small_file(key_file), None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise SetupError(f"{key_file} contains no unencrypted private key in PEM format") from None
    if key.public_key() != x509.load_pem_x509_certificate(certificate.encode()).public_key():
        raise SetupError(
            f"{key_file} is not the key of the first certificate in {certificate_file}"
        )
    if (end := validity(certificate)[1]) < datetime.now(UTC):
        raise SetupError(f"{certificate_file} expired on {end:%Y-%m-%d}")
    return KeyPair(certificate, _key_pem(key))


def _issue(
    authority: KeyPair | None,
    name: str,
    days: int,
    extensions: list[x509.ExtensionType],
    revisions: Sequence[int] = (),
) -> KeyPair:
    """Issue a certificate, or a CA's own if there is no `authority`.

    Strict verification, Python's default, demands the key usage and both identifiers.
    """
    key = signer = ec.generate_private_key(ec.SECP256R1())
    attributes = [x509.NameAttribute(NameOID.COMMON_NAME, name[:64])]
    for oid, number in zip((NameOID.SERIAL_NUMBER, NameOID.DN_QUALIFIER), revisions, strict=False):
        if number:
            attributes.append(x509.NameAttribute(oid, str(number)))
    subject = issuer = x509.Name(attributes)
    if authority is not None:
        loaded = serialization.load_pem_private_key(authority.key.encode(), None)
        assert isinstance(loaded, ec.EllipticCurvePrivateKey)
        signer = loaded
        issuer = x509.load_pem_x509_certificate(authority.certificate.encode()).subject
    is_ca, now = authority is None, datetime.now(UTC)
    usage = x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - _BACKDATING)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
    )
    for extension in (
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()),
        *extensions,
    ):
        builder = builder.add_extension(extension, critical=False)
    return KeyPair(builder.sign(signer, hashes.SHA256()).public_bytes(_PEM).decode(), _key_pem(key))


def _key_pem(key: PrivateKeyTypes) -> str:
    # ZooKeeper reads only PKCS #8.
    form = serialization.PrivateFormat.PKCS8
    return key.private_bytes(_PEM, form, serialization.NoEncryption()).decode()


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)
