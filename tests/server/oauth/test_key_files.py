"""Signing keys from PEM files and from a JSON Web Key Set."""

import jwt
import pytest
import trustme
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_pem_private_key,
)

from amqbroker.config.model import OAuth
from amqbroker.server.oauth.key_files import KeyFileError, read_key_files
from amqbroker.server.oauth.keys import SigningKeys
from tests.support.auth.provider import signer


def public_pem(key):
    return key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


def keys_in(directory, pem):
    (directory / "key.pem").write_bytes(pem)
    return SigningKeys(read_key_files(OAuth(signing_keys={"k": str(directory / "key.pem")})))


@pytest.mark.parametrize(
    ("key", "algorithm"),
    [
        (rsa.generate_private_key(65537, 2048), "RS256"),
        (ec.generate_private_key(ec.SECP384R1()), "ES384"),
        (ed25519.Ed25519PrivateKey.generate(), "EdDSA"),
    ],
)
def test_a_public_key_verifies_tokens(tmp_path, key, algorithm):
    token = jwt.encode({"sub": "svc"}, signer(key, algorithm), algorithm, {"kid": "k"}).encode()
    assert keys_in(tmp_path, public_pem(key)).verify(token) == {"sub": "svc"}


def test_a_certificate_verifies_tokens(tmp_path):
    authority = trustme.CA()
    key = load_pem_private_key(authority.private_key_pem.bytes(), None)
    token = jwt.encode({"sub": "svc"}, signer(key, "ES256"), "ES256").encode()
    assert keys_in(tmp_path, authority.cert_pem.bytes()).verify(token) == {"sub": "svc"}


@pytest.mark.parametrize(
    "pem",
    [
        b"a shared secret",
        public_pem(rsa.generate_private_key(65537, 1024)),
        trustme.CA().private_key_pem.bytes(),
    ],
    ids=["secret", "weak", "private"],
)
def test_an_unusable_pem_file_is_reported(tmp_path, pem):
    with pytest.raises(KeyFileError, match=r"signing_keys\['k'\]: .*key\.pem is not a PEM file"):
        keys_in(tmp_path, pem)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (None, "cannot read"),
        ("[]", "not a JSON Web Key Set"),
        ('{"keys": [{"kty": "oct", "k": "AA"}]}', "contains no public key"),
    ],
)
def test_an_unusable_key_set_is_reported(tmp_path, text, reason):
    file = tmp_path / "keys.json"
    if text is not None:
        file.write_text(text)
    with pytest.raises(KeyFileError, match=f"jwks_file: .*{reason}"):
        read_key_files(OAuth(jwks_file=str(file)))
