"""Encryption of blocks, and the keys that a node holds for it.

An encrypted block keeps its header. Its records are replaced by:

    salt (16)  nonce (12)  ciphertext  tag (16)

A block is encrypted with a data key, which is derived from the operator's key and the salt. The
salt is new for each run and each key, and every nonce is random. Nothing is derived from a block's
position, because positions repeat: after a full disk, a restore, or the cloning of a volume.

This module is pure. The cipher and the random bytes come from server/encryption/aes.py.
The format is specified in docs/internals/formats/encryption.md.
"""

import hmac
from typing import Final, Protocol, final

KEY_BYTES: Final = 32
KEY_ID_BYTES: Final = 4
SALT_BYTES: Final = 16
NONCE_BYTES: Final = 12
TAG_BYTES: Final = 16
# Number of bytes by which encryption enlarges a block.
OVERHEAD_BYTES: Final = SALT_BYTES + NONCE_BYTES + TAG_BYTES
# Number of blocks after which a new data key is derived. With random nonces, AES-GCM allows 2^32.
BLOCKS_PER_SALT: Final = 1 << 28

# The problem description for a block whose CRCs are valid but whose tag is not.
TAMPERED_BLOCK: Final = "a block fails authentication, so it was modified or moved"
# The advice for damage in an encrypted directory.
SKIP_ADVICE: Final = "set encryption.on_damage to 'skip' to continue without the damaged data"


class DataKey(Protocol):
    """An authenticated cipher with a fixed key."""

    def encrypt(self, nonce: bytes, plaintext: bytes, associated: bytes) -> bytes:
        """Return the ciphertext followed by the tag."""

    def decrypt(self, nonce: bytes, ciphertext: memoryview, associated: bytes) -> bytes | None:
        """Return the plaintext, or None if the tag does not match."""


class Primitives(Protocol):
    """The cryptographic operations that the I/O layer provides."""

    def derive(self, key: bytes, salt: bytes) -> DataKey:
        """Derive a data key from an operator's key."""

    def random_bytes(self, count: int) -> bytes:
        """Return unpredictable bytes."""


def key_id(key: bytes) -> str:
    """Return a key's public identifier, as eight hexadecimal digits."""
    return hmac.digest(key, b"amqbroker key id", "sha256")[:KEY_ID_BYTES].hex()


def key_id_in(seed: bytes) -> str:
    """Return the id of the key that encrypts the file with this seed."""
    return seed[-KEY_ID_BYTES:].hex()


@final
class Keyring:
    """The operator's keys. The first key encrypts, and all keys decrypt.

    A wrong CRC may be caused by an attacker as well as by a faulty disk. The node therefore reads
    past damage only if the operator has allowed it, which `skips_damage` records. With
    `repairs_damage`, a cluster node starts despite damage, and the other nodes repair it.
    """

    def __init__(
        self, keys: list[bytes], primitives: Primitives, skips_damage: bool = False
    ) -> None:
        self.skips_damage = skips_damage
        self.repairs_damage = False
        self._primitives = primitives
        self._keys: list[bytes] = []
        self.key_ids: list[str] = []
        # The data keys that have encrypted or decrypted a block, by salt.
        self._data_keys: dict[bytes, DataKey] = {}
        self._salt = b""
        self._blocks_left = 0  # number of blocks that may still be encrypted with `_salt`
        self.replace_keys(keys)

    def set_damage_policy(self, on_damage: str) -> None:
        """Apply the setting `encryption.on_damage`."""
        self.skips_damage = on_damage == "skip"
        self.repairs_damage = on_damage == "repair"

    def replace_keys(self, keys: list[bytes]) -> None:
        """Discard all keys, and use `keys` from now on."""
        self._keys = keys
        self.key_ids = [key_id(key) for key in keys]
        self._data_keys = {}
        self._blocks_left = 0

    def copy(self) -> Keyring:
        """Return an independent keyring with the same keys."""
        return Keyring(self._keys, self._primitives)

    def seed_from(self, seed: bytes) -> bytes:
        """Return a random seed with its end replaced by the id of the first key."""
        return seed[:-KEY_ID_BYTES] + bytes.fromhex(self.key_ids[0])

    def encrypt(self, records: bytes, associated: bytes) -> list[bytes]:
        """Encrypt a block's records, and return the result in chunks."""
        if self._blocks_left == 0:
            self._salt = self._primitives.random_bytes(SALT_BYTES)
            self._data_keys[self._salt] = self._primitives.derive(self._keys[0], self._salt)
            self._blocks_left = BLOCKS_PER_SALT
        self._blocks_left -= 1
        nonce = self._primitives.random_bytes(NONCE_BYTES)
        return [self._salt + nonce, self._data_keys[self._salt].encrypt(nonce, records, associated)]

    def decrypt(self, payload: memoryview, associated: bytes) -> bytes | None:
        """Return a block's records, or None if no key authenticates the block."""
        if len(payload) < OVERHEAD_BYTES:
            return None
        salt = bytes(payload[:SALT_BYTES])
        nonce = bytes(payload[SALT_BYTES : SALT_BYTES + NONCE_BYTES])
        ciphertext = payload[SALT_BYTES + NONCE_BYTES :]
        data_key = self._data_keys.get(salt)
        if data_key is not None:
            return data_key.decrypt(nonce, ciphertext, associated)
        # Try every key rather than trust the file header, which may be damaged.
        for key in self._keys:
            data_key = self._primitives.derive(key, salt)
            records = data_key.decrypt(nonce, ciphertext, associated)
            if records is not None:
                self._data_keys[salt] = data_key
                return records
        return None


@final
class FileCipher:
    """Encrypts and decrypts the blocks of one file.

    The tag also covers the block's header and the file's `label`, so a block that was renumbered or
    moved to another file fails authentication.
    """

    __slots__ = ("_keyring", "_label")

    def __init__(self, keyring: Keyring, label: str) -> None:
        self._keyring = keyring
        self._label = label.encode()

    def encrypt(self, header: bytes, parts: list[bytes]) -> list[bytes]:
        """Encrypt the records in `parts`. `header` is the block's header without its CRCs."""
        return self._keyring.encrypt(b"".join(parts), header + self._label)

    def decrypt(self, header: bytes, payload: memoryview) -> bytes | None:
        """Return a block's records, or None if the block fails authentication."""
        return self._keyring.decrypt(payload, header + self._label)


def file_cipher(keyring: Keyring | None, label: str) -> FileCipher | None:
    """Return the cipher for a file, or None if the data directory is not encrypted.

    The label of a journal file or segment is its name. For a snapshot, see `snapshot_label`.
    """
    return None if keyring is None else FileCipher(keyring, label)
