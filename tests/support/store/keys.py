"""Encryption keys for simulated disks.

Randomized tests encrypt some of their runs. `TEST_ENCRYPTION=1` encrypts every simulated disk.
"""

import os
from random import Random

from amqbroker.server.encryption.aes import AesPrimitives
from amqbroker.store.encryption.keyring import KEY_BYTES, FileCipher, Keyring
from amqbroker.store.format.checksum import crc32
from amqbroker.store.format.records import (
    BLOCK_HEADER_BYTES,
    BLOCK_MARKER,
    FILE_HEADER_BYTES,
    header_crc,
)
from amqbroker.store.format.segment_file import SEGMENT_BLOCK_HEADER_BYTES, SEGMENT_MARKER
from amqbroker.store.journal.journal import Journal

ALWAYS_ENCRYPTED = bool(os.environ.get("TEST_ENCRYPTION"))
HEADER_BYTES_BY_MARKER = {
    BLOCK_MARKER: BLOCK_HEADER_BYTES,
    SEGMENT_MARKER: SEGMENT_BLOCK_HEADER_BYTES,
}


def make_key(number: int) -> bytes:
    return number.to_bytes(KEY_BYTES, "big")


def make_keyring(*numbers: int) -> Keyring:
    return Keyring([make_key(number) for number in numbers], AesPrimitives())


class DiskKeys:
    """The keys that are configured for a simulated disk, newest first. A plain disk has none."""

    def __init__(self, is_encrypted: bool = False) -> None:
        self.all = [make_key(1)] if is_encrypted or ALWAYS_ENCRYPTED else []
        self.skips_damage = False
        self._starts = 0

    def keyring(self) -> Keyring | None:
        """Return the keyring for a start. Its nonces are reproducible, unlike a real node's."""
        self._starts += 1
        primitives = AesPrimitives(Random(self._starts).randbytes)
        return Keyring(self.all, primitives, self.skips_damage) if self.all else None

    def rotate(self, journal: Journal | None = None) -> None:
        """Put a new key first, and reload a running node's `journal`. A plain disk stays plain."""
        if not self.all:
            return
        self.all = [make_key(len(self.all) + 1), *self.all]
        if journal is not None:
            journal.format.keyring.replace_keys(self.all)
            journal.rotate_key()

    def plaintext(self, name: str, data: bytes) -> bytes:
        """Decrypt consecutive blocks of file `name`, for tests that search a disk for messages."""
        if not self.all:
            return data
        cipher = FileCipher(Keyring(self.all, AesPrimitives()), name)
        return b"".join(
            cipher.decrypt(data[at : start - 8], memoryview(data)[start:end])
            for at, start, end in blocks_of(data)
        )


def blocks_of(content: bytes) -> list[tuple[int, int, int]]:
    """Return the offsets of the header, payload and end of each block in a file or a batch."""
    blocks, at = [], FILE_HEADER_BYTES if content.startswith(b"AMQB") else 0
    while header_bytes := HEADER_BYTES_BY_MARKER.get(content[at : at + 4]):
        end = at + header_bytes + int.from_bytes(content[at + 4 : at + 8], "big")
        blocks.append((at, at + header_bytes, end))
        at = end
    return blocks


def with_valid_crcs(content: bytes) -> bytes:
    """Recompute all CRCs of a modified file, so that only authentication can reveal the change."""
    data = bytearray(content)
    file_crc = header_crc(content)
    data[FILE_HEADER_BYTES - 4 : FILE_HEADER_BYTES] = file_crc.to_bytes(4, "big")
    for at, start, end in blocks_of(content):
        data[start - 8 : start - 4] = crc32(data[start:end]).to_bytes(4, "big")
        data[start - 4 : start] = crc32(data[at : start - 4], file_crc).to_bytes(4, "big")
    return bytes(data)


def flipped(content: bytes, offset: int) -> bytes:
    """Flip one bit of a file, and leave its CRCs as they are."""
    data = bytearray(content)
    data[offset] ^= 1
    return bytes(data)


def tampered(content: bytes, block: int = 0) -> bytes:
    """Flip the last bit of a block, and correct its CRCs."""
    return with_valid_crcs(flipped(content, blocks_of(content)[block][2] - 1))
