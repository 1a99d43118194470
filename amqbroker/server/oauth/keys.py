"""The identity provider's public keys, and the verification of token signatures with PyJWT.

A token chooses its own algorithm, so that choice is checked against the type of the key. Otherwise
a forger could use a public key as an HMAC secret. Keys or key URLs inside a token are never used.

Source: RFC 7515, RFC 7517 and RFC 8725.
"""

import json
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, final

import jwt
from jwt.utils import base64url_decode

from amqbroker.auth.tokens import TOKEN_BYTES_MAX, TokenError, UnknownKeyError

RSA_BITS_MIN: Final = 2048
# The algorithms that each key type and curve may sign with. Symmetric keys are deliberately
# excluded, because anybody could sign with one that is published in a key set.
ALGORITHMS: Final = {
    ("RSA", None): ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    ("EC", "P-256"): ("ES256",),
    ("EC", "P-384"): ("ES384",),
    ("EC", "P-521"): ("ES512",),
    ("OKP", "Ed25519"): ("EdDSA",),
    ("OKP", "Ed448"): ("EdDSA",),
}


class SigningKey(NamedTuple):
    """A public key, with its id if it has one, and the algorithms that it may be used with."""

    id: object
    algorithms: tuple[str, ...]
    public_key: Any


@final
class SigningKeys:
    """The usable keys of a JSON Web Key Set. All other entries are ignored."""

    def __init__(
        self, entries: list[object], algorithms: tuple[str, ...] = (), default_key: str = ""
    ) -> None:
        """`algorithms` and `default_key` have the meaning of the settings in `auth.oauth`."""
        self._keys = list(_signing_keys(entries))
        self._algorithms = algorithms
        self._default_key = default_key or None

    def __len__(self) -> int:
        return len(self._keys)

    def verify(self, token: bytes) -> dict[str, object]:
        """Return the claims of a token that one of the keys has signed, or raise TokenError."""
        if len(token) > TOKEN_BYTES_MAX:
            raise TokenError(f"the token is larger than {TOKEN_BYTES_MAX} bytes")
        try:
            claims = json.loads(self._signed_payload(token))
        except jwt.PyJWTError, ValueError, TypeError, RecursionError:
            raise TokenError("the token is malformed") from None
        if not isinstance(claims, dict):
            raise TokenError("the token is malformed")
        return claims

    def _signed_payload(self, token: bytes) -> bytes:
        """Verify the signature, and only then decode the payload.

        `jwt.decode` would parse the whole token once for each key. That takes milliseconds for a
        large token, which anybody can send.
        """
        encoded_header, payload, signature = token.split(b".")
        header = json.loads(base64url_decode(encoded_header))
        # `crit` lists extensions that a verifier must understand, and none are supported.
        if not isinstance(header, dict) or "crit" in header:
            raise ValueError("unsupported header")
        key_id, algorithm = header.get("kid"), header.get("alg")
        if self._algorithms and algorithm not in self._algorithms:
            raise TokenError("the token's algorithm is not in auth.oauth.algorithms")
        if key_id is None:
            key_id = self._default_key
        keys = [key for key in self._keys if key_id in (None, key.id)]
        signed, signature = token.rpartition(b".")[0], base64url_decode(signature)
        for key in keys:
            if algorithm in key.algorithms:
                verifier = jwt.get_algorithm_by_name(str(algorithm))
                if verifier.verify(signed, key.public_key, signature):
                    return base64url_decode(payload)
        if keys and key_id is not None:
            raise TokenError("the token's signature or algorithm does not match its key")
        if not self._keys:
            raise UnknownKeyError("the broker has no signing key: see the auth.oauth warnings")
        raise UnknownKeyError("the token is not signed with a known key of the provider")


def _signing_keys(entries: list[object]) -> Iterator[SigningKey]:
    for entry in entries:
        try:
            key = _signing_key(entry) if isinstance(entry, dict) else None
        except jwt.PyJWTError, ValueError, TypeError:
            continue
        if key is not None:
            yield key


def _signing_key(entry: dict[str, Any]) -> SigningKey | None:
    """Return the key, or None unless it is a strong public key for signatures."""
    algorithms = tuple(
        algorithm
        for algorithm in ALGORITHMS.get((entry.get("kty", ""), entry.get("crv")), ())
        if entry.get("alg", algorithm) == algorithm
    )
    operations = entry.get("key_ops", ["verify"])
    is_for_signing = entry.get("use", "sig") == "sig" and "verify" in operations
    # `d` is the private part of a key. Anybody could sign with a key that publishes it.
    if not algorithms or not is_for_signing or "d" in entry:
        return None
    public_key = jwt.PyJWK(entry, algorithms[0]).key
    if entry["kty"] == "RSA" and public_key.key_size < RSA_BITS_MIN:
        return None
    return SigningKey(entry.get("kid"), algorithms, public_key)
