"""Reads signing keys from the files in `auth.oauth.jwks_file` and `auth.oauth.signing_keys`."""

import json
from contextlib import suppress
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from jwt import PyJWTError, get_algorithm_by_name
from jwt.algorithms import Algorithm

from amqbroker.config.model import OAuth
from amqbroker.server.oauth.keys import RSA_BITS_MIN, SigningKeys
from amqbroker.small_files import read_small_file

USABLE_KEY: Final = f"public key (RSA with at least {RSA_BITS_MIN} bits, ECDSA or EdDSA)"


class KeyFileError(Exception):
    """A file of keys is unreadable, or has no usable key. The message names the setting."""


def read_key_files(settings: OAuth) -> list[object]:
    """Return the keys of all files as JSON Web Keys. Raises KeyFileError."""
    entries = _read_key_set(settings.jwks_file) if settings.jwks_file else []
    return entries + [_read_pem(key_id, file) for key_id, file in settings.signing_keys.items()]


def _read_key_set(file: str) -> list[object]:
    setting = "auth.oauth.jwks_file"
    try:
        entries = json.loads(_read(setting, file))["keys"]
    except ValueError, KeyError, TypeError, RecursionError:
        entries = None
    if not isinstance(entries, list):
        raise KeyFileError(f'{setting}: {file} is not a JSON Web Key Set, {{"keys": [...]}}')
    # An empty set is valid, because it is the way to withdraw the last key.
    if entries and not SigningKeys(entries):
        raise KeyFileError(f"{setting}: {file} contains no {USABLE_KEY}")
    return entries


def _read_pem(key_id: str, file: str) -> object:
    setting = f"auth.oauth.signing_keys[{key_id!r}]"
    pem = _read(setting, file)
    with suppress(ValueError, UnsupportedAlgorithm, PyJWTError):
        is_certificate = b"-----BEGIN CERTIFICATE-----" in pem
        key = (
            x509.load_pem_x509_certificate(pem).public_key()
            if is_certificate
            else load_pem_public_key(pem)
        )
        entry = {**_converter_for(key).to_jwk(key, as_dict=True), "kid": key_id}
        if SigningKeys([entry]):
            return entry
    raise KeyFileError(f"{setting}: {file} is not a PEM file with a certificate or a {USABLE_KEY}")


def _converter_for(key: object) -> Algorithm:
    """Return an algorithm of the key's family. That of EdDSA refuses keys of all other types."""
    if isinstance(key, rsa.RSAPublicKey):
        return get_algorithm_by_name("RS256")
    return get_algorithm_by_name("ES256" if isinstance(key, ec.EllipticCurvePublicKey) else "EdDSA")


def _read(setting: str, file: str) -> bytes:
    try:
        return read_small_file(file)
    except OSError as error:
        raise KeyFileError(f"{setting}: cannot read {file}: {error.strerror}") from None
