"""Extracts names and validity dates from X.509 certificates.

Common and alternative names come from a verified certificate, as `ssl.SSLSocket.getpeercert`
returns it. Dates and distinguished names are parsed from the DER encoding. The standard library
exposes dates only for verified peers, not for the broker's own certificate, and it cannot format a
distinguished name.

Source: RFC 5280 section 4.1 (Certificate, Validity, Name), X.690 (DER), RFC 4514; RabbitMQ's
`rabbit_cert_info`.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final, final

# Values of the `tls.certificate_name` setting, which selects the certificate field to use as the
# user name.
COMMON_NAME: Final = "common_name"
ALL_COMMON_NAMES: Final = "all_common_names"
DISTINGUISHED_NAME: Final = "distinguished_name"
# Maps each type of subject alternative name to its label in the result of getpeercert().
ALTERNATIVE_NAMES: Final[dict[str, str]] = {"dns": "DNS", "email": "email", "uri": "URI"}

# RabbitMQ's keywords for the attributes of a distinguished name. Others are printed as OIDs.
KEYWORDS: Final[dict[str, str]] = {
    "0.9.2342.19200300.100.1.1": "UID",
    "0.9.2342.19200300.100.1.25": "DC",
    "1.2.840.113549.1.9.1": "EMAILADDRESS",
    "2.5.4.3": "CN",
    "2.5.4.4": "SN",
    "2.5.4.5": "SERIALNUMBER",
    "2.5.4.6": "C",
    "2.5.4.7": "L",
    "2.5.4.8": "ST",
    "2.5.4.10": "O",
    "2.5.4.11": "OU",
    "2.5.4.12": "TITLE",
    "2.5.4.42": "GIVENNAME",
    "2.5.4.43": "INITIALS",
    "2.5.4.44": "GENERATIONQUALIFIER",
    "2.5.4.65": "PSEUDONYM",
}

OBJECT_IDENTIFIER: Final = 0x06
SEQUENCE: Final = 0x30
SET: Final = 0x31
# Encodings of the DER string types that are neither ASCII nor UTF-8, by tag.
ENCODINGS: Final[dict[int, str]] = {0x14: "latin-1", 0x1C: "utf-32-be", 0x1E: "utf-16-be"}
EXPLICIT_VERSION: Final = 0xA0
UTC_TIME: Final = 0x17
GENERALIZED_TIME: Final = 0x18
LONG_FORM_LENGTH: Final = 0x80


@final
class TlsPeer:
    """The result of a connection's TLS handshake.

    `has_certificate` is true only for a verified client certificate. `user` is the login name in
    that certificate, or empty if the certificate has no name of the configured type. `valid_s` is
    the time until the certificate expires, and `handshake_s` is the duration of the handshake.
    """

    __slots__ = ("cipher", "handshake_s", "has_certificate", "user", "valid_s", "version")

    def __init__(
        self,
        version: str,
        cipher: str,
        has_certificate: bool,
        user: str,
        handshake_s: float,
        valid_s: float,
    ) -> None:
        self.version = version
        self.cipher = cipher
        self.has_certificate = has_certificate
        self.user = user
        self.handshake_s = handshake_s
        self.valid_s = valid_s


def certificate_name(certificate: Mapping[str, object], kind: str) -> str:
    """Return the name of the given type in a verified certificate, or "" if there is none.

    Of several alternative names, the first is returned. Of several common names, the last (most
    specific) is returned, unless all are wanted: they are then joined with commas, as in RabbitMQ.
    """
    if kind in ALTERNATIVE_NAMES:
        wanted = ALTERNATIVE_NAMES[kind]
        for entry in _string_pairs(certificate.get("subjectAltName")):
            if entry[0] == wanted:
                return entry[1]
        return ""
    names: list[str] = []
    subject = certificate.get("subject")
    if isinstance(subject, tuple):
        for part in subject:
            names += [entry[1] for entry in _string_pairs(part) if entry[0] == "commonName"]
    return ",".join(names if kind == ALL_COMMON_NAMES else names[-1:])


def _string_pairs(value: object) -> list[tuple[str, str]]:
    if not isinstance(value, tuple):
        return []
    return [(str(item[0]), str(item[1])) for item in value if isinstance(item, tuple)]


def validity_of(der: bytes) -> tuple[datetime, datetime]:
    """Return a certificate's validity period as (start, end). Raises ValueError if malformed."""
    validity = _DerReader(_seek_validity(der).value(SEQUENCE))
    return validity.time(), validity.time()


def issuer_and_subject(der: bytes) -> tuple[bytes, bytes]:
    """Return a certificate's two encoded names. Raises ValueError if it is malformed."""
    fields = _seek_issuer(der)
    issuer = fields.skip()
    fields.skip()  # validity
    return issuer, fields.skip()


def distinguished_name(der: bytes) -> str:
    """Return a certificate's subject in RabbitMQ's format, last part first: `CN=ann,O=Firm`.

    Raises ValueError if the certificate is malformed.
    """
    fields = _seek_validity(der)
    fields.skip()
    subject = _DerReader(fields.value(SEQUENCE))
    parts: list[str] = []
    while not subject.at_end():
        values = _DerReader(subject.value(SET))
        texts: list[str] = []
        while not values.at_end():
            value = _DerReader(values.value(SEQUENCE))
            kind = _format_oid(value.value(OBJECT_IDENTIFIER))
            texts.append(f"{KEYWORDS.get(kind, kind)}={_escape_dn_value(value.text())}")
        parts.append("+".join(texts))
    parts.reverse()
    return ",".join(parts)


def _seek_validity(der: bytes) -> _DerReader:
    """Return a reader positioned at the certificate's validity field."""
    fields = _seek_issuer(der)
    fields.skip()
    return fields


def _seek_issuer(der: bytes) -> _DerReader:
    certificate = _DerReader(_DerReader(der).value(SEQUENCE))
    fields = _DerReader(certificate.value(SEQUENCE))
    if fields.next_is(EXPLICIT_VERSION):
        fields.skip()
    fields.skip()  # serial number
    fields.skip()  # signature algorithm
    return fields


def _format_oid(identifier: bytes) -> str:
    """Format a DER object identifier in dotted notation."""
    numbers: list[int] = []
    number = 0
    for byte in identifier:
        number = number << 7 | byte & 0x7F
        if byte < 0x80:
            numbers.append(number)
            number = 0
    if numbers:
        # DER packs the first two components into one number: 40 * first + second.
        first = min(numbers[0] // 40, 2)
        numbers[0] -= first * 40
        numbers.insert(0, first)
    return ".".join(map(str, numbers))


def _escape_dn_value(value: bytes) -> str:
    text = ""
    for position, byte in enumerate(value):
        char = chr(byte)
        is_first_or_last = position in (0, len(value) - 1)
        if (
            char in '"+,;<>\\'
            or (char == " " and is_first_or_last)
            or (char == "#" and position == 0)
        ):
            text += f"\\{char}"
        elif byte < 32 or byte >= 126:
            text += f"\\{byte:02X}"
        else:
            text += char
    return text


@final
class _DerReader:
    """A sequential reader of DER values."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    def next_is(self, tag: int) -> bool:
        """Return whether the next value has this tag."""
        return self._position < len(self._data) and self._data[self._position] == tag

    def at_end(self) -> bool:
        return self._position >= len(self._data)

    def text(self) -> bytes:
        """Read a string of any DER string type and return it as UTF-8."""
        encoding = "" if self.at_end() else ENCODINGS.get(self._data[self._position], "")
        contents = self.skip()
        return contents.decode(encoding, "replace").encode() if encoding else contents

    def value(self, tag: int) -> bytes:
        """Read the next value, which must have this tag, and return its contents."""
        if not self.next_is(tag):
            raise ValueError("not a certificate")
        return self.skip()

    def skip(self) -> bytes:
        """Advance past the next value, regardless of its tag, and return its contents."""
        start = self._position + 2
        if start > len(self._data):
            raise ValueError("truncated certificate")
        size = self._data[self._position + 1]
        if size >= LONG_FORM_LENGTH:
            count = size - LONG_FORM_LENGTH
            size = int.from_bytes(self._data[start : start + count], "big")
            start += count
        self._position = start + size
        if self._position > len(self._data):
            raise ValueError("truncated certificate")
        return self._data[start : self._position]

    def time(self) -> datetime:
        """Read a UTCTime or GeneralizedTime. Two-digit years range from 1950 to 2049."""
        if self.next_is(UTC_TIME):
            text = self.skip().decode("ascii")
            text = ("19" if text >= "5" else "20") + text
        else:
            text = self.value(GENERALIZED_TIME).decode("ascii")
        return datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC)
