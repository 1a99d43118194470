"""Password hashing: argon2id for new passwords, RabbitMQ's salted hashes for imported ones.

config/hashes.py defines the formats. An imported hash is kept until the password changes.

Callers supply the salts. Verification is deliberately slow, so it runs in a thread. To prevent
timing attacks, every failed verification costs one argon2id hash, whether or not the user exists
and however the password is stored. Only an imported hash that is slower still takes longer. A
successful verification costs as much as the stored hash.

Source: RFC 9106; RabbitMQ's `rabbit_password_hashing_sha256` and related modules.
"""

import hashlib
import hmac
from base64 import b64decode, b64encode
from typing import Final

from argon2.exceptions import Argon2Error
from argon2.low_level import ARGON2_VERSION, Type, hash_secret, verify_secret

from amqbroker.config.hashes import (
    PBKDF2,
    PBKDF2_SALT_SIZE,
    RABBIT_DIGESTS,
    RABBIT_SALT_SIZE,
    is_argon2,
    is_pbkdf2,
)

# The argon2id cost parameters: one of OWASP's recommended sets, chosen for its low memory use. A
# hash takes 9 MiB and 20 to 40 ms.
MEMORY_KIB: Final = 9216
PASSES: Final = 4
LANES: Final = 1
DIGEST_SIZE: Final = 32
SALT_SIZE: Final = 16

ARGON2ID: Final = "argon2id"
# Prefix of the algorithm names in RabbitMQ's definitions files; the digest name follows it.
RABBIT_PREFIX: Final = "rabbit_password_hashing_"
RABBIT_ALGORITHMS: Final = (*RABBIT_DIGESTS.values(), PBKDF2)
# RabbitMQ fixes this number, and does not store it with the hash.
PBKDF2_ITERATIONS: Final = 600_000

# Salt of the dummy hash that makes all failed verifications take the same time.
_DUMMY_SALT: Final = bytes(SALT_SIZE)


def hash_password(password: bytes, salt: bytes) -> str:
    """Hash a password for storage. `salt` is SALT_SIZE random bytes. Slow: call it in a thread."""
    return argon2id(password, salt)


def rabbit_hash(password: bytes, salt: bytes, algorithm: str = "sha256") -> str:
    """Hash a password as RabbitMQ does. `salt` has `rabbit_salt_size` random bytes.

    Except for PBKDF2, this hash is cheap to compute and to brute-force, so use it only for
    passwords that are not secret.
    """
    if algorithm == PBKDF2:
        digest = hashlib.pbkdf2_hmac("sha256", password, salt, PBKDF2_ITERATIONS)
    else:
        digest = hashlib.new(algorithm, salt + password).digest()
    return b64encode(salt + digest).decode()


def rabbit_salt_size(algorithm: str) -> int:
    """Return the length of the salt of one of RABBIT_ALGORITHMS."""
    return PBKDF2_SALT_SIZE if algorithm == PBKDF2 else RABBIT_SALT_SIZE


def hashing_algorithm(stored: str) -> str:
    """Return the name of a stored hash's algorithm, using RabbitMQ's names for its formats."""
    if is_argon2(stored):
        return ARGON2ID
    return RABBIT_PREFIX + _rabbit_algorithm(stored)


def names_algorithm(name: str, stored: str) -> bool:
    """Return whether a name is empty or denotes a hash's algorithm, in full or as in `SHA256`."""
    return name == "" or hashing_algorithm(stored) in (name, RABBIT_PREFIX + name.lower())


def is_known_algorithm(name: str) -> bool:
    """Return whether `names_algorithm` accepts this name for some hash in RabbitMQ's formats."""
    bare = name.lower().removeprefix(RABBIT_PREFIX)
    return bare == "" or bare in RABBIT_ALGORITHMS


def verify(stored: str | None, password: bytes) -> bool:
    """Return whether `password` matches the hash `stored`, which is None for an unknown user.

    Slow and stateless: call it in a thread. `stored` must have passed `check_hash`. As in RabbitMQ,
    an empty password never matches.
    """
    if stored is not None and is_argon2(stored):
        return _verify_argon2(stored, password) and password != b""
    if stored is not None and password:
        decoded, algorithm = b64decode(stored), _rabbit_algorithm(stored)
        expected = rabbit_hash(password, decoded[: rabbit_salt_size(algorithm)], algorithm)
        if hmac.compare_digest(b64decode(expected), decoded):
            return True
    argon2id(password, _DUMMY_SALT)
    return False


def argon2id(password: bytes, salt: bytes) -> str:
    """Return the argon2id hash of a password, using the current cost parameters."""
    return hash_secret(
        password,
        salt,
        time_cost=PASSES,
        memory_cost=MEMORY_KIB,
        parallelism=LANES,
        hash_len=DIGEST_SIZE,
        type=Type.ID,
        version=ARGON2_VERSION,
    ).decode()


def _verify_argon2(stored: str, password: bytes) -> bool:
    try:
        return verify_secret(stored.encode(), password, Type.ID)
    except Argon2Error:
        return False


def _rabbit_algorithm(stored: str) -> str:
    if is_pbkdf2(stored):
        return PBKDF2
    return RABBIT_DIGESTS[len(b64decode(stored)) - RABBIT_SALT_SIZE]
