"""Extraction of names and validity dates from certificates."""

from __future__ import annotations

import ssl
from datetime import UTC, datetime

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509 import NameAttribute, NameOID, ObjectIdentifier, RelativeDistinguishedName
from cryptography.x509.name import _ASN1Type
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.auth.certificates import certificate_name, distinguished_name, validity_of

# What getpeercert() returns.
CERTIFICATE: dict[str, object] = {
    "subject": (
        (("organizationName", "Example"),),
        (("commonName", "clients"),),
        (("commonName", "ann"), ("emailAddress", "other@example.org")),
    ),
    "subjectAltName": (
        ("DNS", "ann.example.org"),
        ("DNS", "other.example.org"),
        ("email", "ann@example.org"),
        ("URI", "spiffe://example.org/ann"),
    ),
}


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        ("common_name", "ann"),
        ("dns", "ann.example.org"),
        ("email", "ann@example.org"),
        ("uri", "spiffe://example.org/ann"),
    ],
)
def test_each_kind_of_name_is_extracted_from_a_certificate(kind: str, name: str) -> None:
    assert certificate_name(CERTIFICATE, kind) == name
    assert certificate_name({}, kind) == ""
    assert certificate_name({"subject": (), "subjectAltName": ()}, kind) == ""


def der_of(since: datetime, until: datetime) -> bytes:
    leaf = trustme.CA().issue_cert("localhost", not_before=since, not_after=until)
    return ssl.PEM_cert_to_DER_cert(leaf.cert_chain_pems[0].bytes().decode())


@pytest.mark.parametrize(
    ("since", "until"),
    [
        (datetime(1999, 12, 31, 23, 59, 59, tzinfo=UTC), datetime(2000, 1, 1, tzinfo=UTC)),
        (datetime(1950, 1, 1, tzinfo=UTC), datetime(2049, 12, 31, tzinfo=UTC)),
        # From 2050 on, years have four digits.
        (datetime(2020, 2, 29, tzinfo=UTC), datetime(2050, 1, 1, tzinfo=UTC)),
    ],
)
def test_validity_dates_are_parsed_from_der(since: datetime, until: datetime) -> None:
    assert validity_of(der_of(since, until)) == (since, until)


WHOLE = der_of(datetime(2020, 1, 1, tzinfo=UTC), datetime(2030, 1, 1, tzinfo=UTC))


@given(st.binary(max_size=100) | st.integers(0, 200).map(lambda size: WHOLE[:size]))
def test_an_invalid_certificate_raises_value_error(octets: bytes) -> None:
    with pytest.raises(ValueError, match="certificate"):
        validity_of(octets)


def certificate_of(*parts: list[NameAttribute]) -> bytes:
    """Return a certificate whose subject has these RDNs, the most general first."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([RelativeDistinguishedName(part) for part in parts])
    dates = datetime(2020, 1, 1, tzinfo=UTC), datetime(2030, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, *dates)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)


FIRM = NameAttribute(NameOID.ORGANIZATION_NAME, "Firm")


def common(name: str, kind: _ASN1Type = _ASN1Type.UTF8String) -> NameAttribute:
    return NameAttribute(NameOID.COMMON_NAME, name, kind)


# The expected texts are the output of `rabbit_cert_info:subject` for the same certificates.
@pytest.mark.parametrize(
    ("parts", "text"),
    [
        ([], ""),
        (
            [[NameAttribute(NameOID.COUNTRY_NAME, "DE")], [FIRM], [common("ann")]],
            "CN=ann,O=Firm,C=DE",
        ),
        ([[FIRM], [common("ann"), NameAttribute(NameOID.USER_ID, "17")]], "CN=ann+UID=17,O=Firm"),
        ([[common("a")], [common("b")]], "CN=b,CN=a"),
        (
            [
                [NameAttribute(NameOID.STREET_ADDRESS, "s")],
                [NameAttribute(ObjectIdentifier("1.2.840.113549.1.9.2"), "u")],
                [NameAttribute(NameOID.EMAIL_ADDRESS, "a@b.c")],
            ],
            "EMAILADDRESS=a@b.c,1.2.840.113549.1.9.2=u,2.5.4.9=s",
        ),
        (
            [[common(' #lead, "q" +<>;\\ = ~\x7f end ')]],
            r"CN=\ #lead\, \"q\" \+\<\>\;\\ = \7E\7F end\ ",
        ),
        ([[common("#x")]], r"CN=\#x"),
        ([[common("  ")]], r"CN=\ \ "),
        ([[common("Jörg λ 😀")]], r"CN=J\C3\B6rg \CE\BB \F0\9F\98\80"),
        ([[common("Jörg λ", _ASN1Type.BMPString)]], r"CN=J\C3\B6rg \CE\BB"),
        ([[common("λ😀", _ASN1Type.UniversalString)]], r"CN=\CE\BB\F0\9F\98\80"),
    ],
)
def test_distinguished_names_are_formatted_as_in_rabbitmq(
    parts: list[list[NameAttribute]], text: str
) -> None:
    assert distinguished_name(certificate_of(*parts)) == text


@given(st.integers(0, len(WHOLE) - 1))
def test_the_subject_of_a_truncated_certificate_raises_value_error(size: int) -> None:
    with pytest.raises(ValueError, match="certificate"):
        distinguished_name(WHOLE[:size])
