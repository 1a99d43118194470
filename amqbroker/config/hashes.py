"""Validation of password hashes from the configuration, definitions files and admin commands.

Three formats are accepted:

    $argon2id$v=19$m=<KiB>,t=<passes>,p=<lanes>$<salt>$<digest>
    <base64 of a 4-byte salt and digest(salt + password)>       RabbitMQ's format
    <base64 of a 16-byte salt and 32 bytes of PBKDF2>           since RabbitMQ 4.4

RabbitMQ's digest is SHA-256, SHA-512 or MD5, identified by its length. auth/passwords.py creates
hashes and verifies passwords.

The HTTP API and exports show an argon2id hash as base64 too. RabbitMQ imports that as a hash that
matches no password, and a client that knows only RabbitMQ's fields can write it back.
"""

import binascii
import re
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Final

ARGON2_PREFIX: Final = "$argon2id$"
_ARGON2_PATTERN: Final = re.compile(
    r"\$argon2id\$v=19\$m=(\d{1,7}),t=(\d{1,3}),p=(\d{1,2})\$[A-Za-z0-9+/]{11,86}\$[A-Za-z0-9+/]{16,86}"
)

# Limits on the cost of an imported argon2id hash. They are needed because anyone who knows the user
# name can trigger a verification. At these limits (256 MiB with 4 passes, or 64 MiB with 16
# passes), one verification takes a second or two.
MEMORY_KIB_MAX: Final = 1 << 18
MEMORY_TIMES_PASSES_KIB_MAX: Final = 1 << 20
LANES_MAX: Final = 16

RABBIT_SALT_SIZE: Final = 4
# Maps the digest size in bytes to the name of the hash function.
RABBIT_DIGESTS: Final = {16: "md5", 32: "sha256", 64: "sha512"}
# The algorithm that is exported for a user without a hash that RabbitMQ supports.
DEFAULT_ALGORITHM: Final = "rabbit_password_hashing_sha256"
PBKDF2: Final = "pbkdf2_sha256"
PBKDF2_SALT_SIZE: Final = 16
_PBKDF2_PATTERN: Final = re.compile("[A-Za-z0-9+/]{64}")

_INVALID_HASH_TEXT: Final = (
    "invalid password hash: expected base64 of 20, 36, 48 or 68 bytes (RabbitMQ) or $argon2id$..."
)


def check_hash(stored: str) -> None:
    """Raise ValueError if the hash has an unknown format or its cost is out of range."""
    if is_pbkdf2(stored):
        return
    if not is_argon2(stored):
        _check_rabbitmq_hash(stored)
        return
    match = _ARGON2_PATTERN.fullmatch(stored)
    if match is None:
        raise ValueError(_INVALID_HASH_TEXT)
    memory, passes, lanes = int(match[1]), int(match[2]), int(match[3])
    if not (
        8 * lanes <= memory <= MEMORY_KIB_MAX
        and passes >= 1
        and memory * passes <= MEMORY_TIMES_PASSES_KIB_MAX
        and 1 <= lanes <= LANES_MAX
    ):
        raise ValueError(
            f"argon2id parameters out of range: m must be at most {MEMORY_KIB_MAX}, m "
            f"times t at most {MEMORY_TIMES_PASSES_KIB_MAX}, p at most {LANES_MAX}"
        )


def is_argon2(stored: str) -> bool:
    """Return whether this is an argon2id hash. RabbitMQ's hashes are base64 and contain no `$`."""
    return stored.startswith(ARGON2_PREFIX)


def is_pbkdf2(stored: str) -> bool:
    """Return whether this is a PBKDF2 hash, the only kind that has 48 bytes."""
    return _PBKDF2_PATTERN.fullmatch(stored) is not None


def is_slow(stored: str) -> bool:
    """Return whether verifying a correct password takes too long for the event loop."""
    return is_argon2(stored) or is_pbkdf2(stored)


def shown_hash(stored: str) -> str:
    """Return a stored hash as the base64 text that RabbitMQ's formats require."""
    return b64encode(stored.encode()).decode() if is_argon2(stored) else stored


def stored_hash(given: str) -> str:
    """Reverse `shown_hash`. Any other text is returned as it is."""
    with suppress(ValueError):
        if is_argon2(decoded := b64decode(given, validate=True).decode("ascii")):
            return decoded
    return given


def _check_rabbitmq_hash(stored: str) -> None:
    try:
        decoded = b64decode(stored, validate=True)
    except binascii.Error, ValueError:
        raise ValueError(_INVALID_HASH_TEXT) from None
    if len(decoded) - RABBIT_SALT_SIZE not in RABBIT_DIGESTS:
        raise ValueError(_INVALID_HASH_TEXT)
