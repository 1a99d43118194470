"""Token signature verification, and the rejection of unsafe keys."""

import hmac
import json

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.utils import base64url_encode

from amqbroker.auth.tokens import TokenError, UnknownKeyError
from amqbroker.server.oauth.keys import SigningKeys
from tests.support.auth.provider import signer

RSA = rsa.generate_private_key(65537, 2048)
EC = ec.generate_private_key(ec.SECP256R1())
CLAIMS = {"sub": "svc"}


def published(key, algorithm="RS256", **fields):
    entry = jwt.get_algorithm_by_name(algorithm).to_jwk(key.public_key(), as_dict=True)
    return entry | {"kid": "k"} | fields


def signed(key, algorithm="RS256", claims=CLAIMS, **header):
    return jwt.encode(claims, signer(key, algorithm), algorithm, header).encode()


def unsigned(header, payload=b"{}"):
    return base64url_encode(json.dumps(header).encode()) + b"." + base64url_encode(payload)


@pytest.mark.parametrize(
    ("key", "algorithm"),
    [
        (RSA, "RS256"),
        (RSA, "PS512"),
        (EC, "ES256"),
        (ed25519.Ed25519PrivateKey.generate(), "EdDSA"),
    ],
)
def test_a_key_verifies_every_algorithm_of_its_type(key, algorithm):
    other = published(ec.generate_private_key(ec.SECP256R1()), "ES256", kid="other")
    keys = SigningKeys([other, published(key, algorithm)])
    assert keys.verify(signed(key, algorithm, kid="k")) == CLAIMS
    assert keys.verify(signed(key, algorithm)) == CLAIMS


def forgeries():
    pem = RSA.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    text = unsigned({"alg": "HS256", "kid": "k"})
    header, _, signature = signed(RSA, kid="k").split(b".")
    return {
        "no signature": unsigned({"alg": "none", "kid": "k"}) + b".",
        "public key as secret": text + b"." + base64url_encode(hmac.digest(pem, text, "sha256")),
        "changed claims": b".".join([header, base64url_encode(b'{"sub":"root"}'), signature]),
        "own key in the header": signed(EC, "ES256", kid="k", jwk=published(EC, "ES256")),
        "algorithm of a wrong type": unsigned({"alg": [], "kid": "k"}) + b".AA",
        "key id of a wrong type": unsigned({"alg": "RS256", "kid": {}}) + b".AA",
        "deep header": base64url_encode(b"[" * 20_000) + b".AA.AA",
        "unknown extension": signed(RSA, kid="k", crit=["x"], x=1),
        "header that is no object": unsigned([]) + b".AA",
        "empty signature": signed(RSA, kid="k").rpartition(b".")[0] + b".",
        "not base64": b"e.y.J",
        "claims that are no object": jwt.PyJWS()
        .encode(b"[]", signer(RSA, "RS256"), "RS256")
        .encode(),
        "too large": signed(RSA, claims={"padding": "x" * 50_000}),
    }


@pytest.mark.parametrize("token", forgeries().values(), ids=list(forgeries()))
def test_a_forged_token_is_refused(token):
    with pytest.raises(TokenError):
        SigningKeys([published(RSA)]).verify(token)


def test_a_key_bound_to_one_algorithm_rejects_other_algorithms():
    with pytest.raises(TokenError, match="does not match"):
        SigningKeys([published(RSA, alg="RS256")]).verify(signed(RSA, "PS256", kid="k"))


def test_an_unknown_key_id_raises_unknown_key_error():
    with pytest.raises(UnknownKeyError):
        SigningKeys([published(RSA)]).verify(signed(RSA, kid="new"))


def test_unsafe_and_malformed_keys_are_ignored():
    entries = [
        {"kty": "oct", "k": base64url_encode(b"s" * 32).decode(), "alg": "HS256"},
        published(rsa.generate_private_key(65537, 1024)),
        published(RSA, use="enc"),
        published(RSA, key_ops=["encrypt"]),
        published(RSA, alg="RSA-OAEP"),
        jwt.algorithms.ECAlgorithm.to_jwk(EC, as_dict=True),
        published(RSA, n=7),
        published(EC, "ES256", x="AA"),
        *({"kty": "RSA"}, {"kty": []}, {}, "key", None),
    ]
    assert len(SigningKeys([*entries, published(RSA)])) == 1


def test_the_algorithms_can_be_restricted():
    keys = SigningKeys([published(RSA)], algorithms=("PS256",))
    assert keys.verify(signed(RSA, "PS256")) == CLAIMS
    with pytest.raises(TokenError, match=r"not in auth\.oauth\.algorithms"):
        keys.verify(signed(RSA, "RS256"))


def test_only_the_default_key_verifies_a_token_without_a_key_id():
    keys = SigningKeys([published(RSA), published(EC, "ES256", kid="ec")], default_key="k")
    assert keys.verify(signed(RSA)) == keys.verify(signed(EC, "ES256", kid="ec")) == CLAIMS
    with pytest.raises(TokenError):
        keys.verify(signed(EC, "ES256"))
