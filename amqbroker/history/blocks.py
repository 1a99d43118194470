"""The format of a history file: a header, followed by independent blocks of compressed text.

A block's header is readable without a key, so that a query can skip the block. A reader ignores
whatever is damaged, and resumes at the next intact block.
"""

import zlib
from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple

from amqbroker.store.encryption.keyring import KEY_ID_BYTES, FileCipher

PLAIN_MAGIC: Final = b"AMQHIST1"
ENCRYPTED_MAGIC: Final = b"AMQHISE1"
# A magic number and a key id, which is zero in a plain file.
FILE_HEADER_BYTES: Final = len(PLAIN_MAGIC) + KEY_ID_BYTES
BLOCK_MARKER: Final = b"\xb7HST"
# The fields of `BlockInfo`.
INFO: Final = Struct(">IIIHH?")
# The marker, the `BlockInfo`, and the size and CRC of the payload. The CRC of these bytes follows.
BLOCK_HEADER: Final = Struct(f">4s{INFO.size}sII")
CRC: Final = Struct(">I")
TEXT_BYTES_MAX: Final = 4 * 1024 * 1024


class BlockInfo(NamedTuple):
    """The origin of a block, and the Unix times that it covers.

    The rows of one interval are divided among `shard_count` blocks by the hash of their keys. A
    keyframe has a row for every key whose values are not zero.
    """

    source: int
    start_s: int
    end_s: int
    shard: int = 0
    shard_count: int = 1
    is_keyframe: bool = False


class Block(NamedTuple):
    """A block's lines of text. Each line starts with a newline."""

    info: BlockInfo
    text: bytes


class StoredBlock(NamedTuple):
    """A block whose payload has been neither checked nor decoded."""

    info: BlockInfo
    payload: memoryview
    crc: int

    def decode(self, cipher: FileCipher | None) -> Block | None:
        """Return the block, or None if it is damaged or no key can decrypt it."""
        if zlib.crc32(self.payload) != self.crc:
            return None
        data = cipher.decrypt(INFO.pack(*self.info), self.payload) if cipher else self.payload
        if data is None:
            return None
        try:
            return Block(self.info, zlib.decompressobj().decompress(data, TEXT_BYTES_MAX))
        except zlib.error:
            return None


def source_of(node_id: str) -> int:
    """Return the number that identifies a node in a block. It is 0 for a single broker."""
    return zlib.crc32(node_id.encode())


def file_header(key_id: str) -> bytes:
    """Return the header of a file that is encrypted with this key, or is plain if that is ""."""
    return ENCRYPTED_MAGIC + bytes.fromhex(key_id) if key_id else PLAIN_MAGIC + bytes(KEY_ID_BYTES)


def key_id_of(data: bytes) -> str | None:
    """Return the key id in a file's header, "" for a plain file, or None for an unknown header."""
    if len(data) < FILE_HEADER_BYTES:
        return None
    if data.startswith(ENCRYPTED_MAGIC):
        return data[len(ENCRYPTED_MAGIC) : FILE_HEADER_BYTES].hex()
    return "" if data.startswith(PLAIN_MAGIC) else None


def encode_block(block: Block, cipher: FileCipher | None) -> bytes:
    """Compress a block, encrypt it if there is a cipher, and add its header."""
    info = INFO.pack(*block.info)
    payload = zlib.compress(block.text)
    if cipher is not None:
        payload = b"".join(cipher.encrypt(info, [payload]))
    header = BLOCK_HEADER.pack(BLOCK_MARKER, info, len(payload), zlib.crc32(payload))
    return header + CRC.pack(zlib.crc32(header)) + payload


def stored_blocks(data: bytes) -> Iterator[StoredBlock]:
    """Yield the blocks of a file whose headers are intact."""
    view = memoryview(data)
    offset = FILE_HEADER_BYTES
    while (offset := data.find(BLOCK_MARKER, offset)) >= 0:
        crc_at = offset + BLOCK_HEADER.size
        start = crc_at + CRC.size
        if data[crc_at:start] != CRC.pack(zlib.crc32(view[offset:crc_at])):
            offset += 1
            continue
        _, info, size, crc = BLOCK_HEADER.unpack_from(data, offset)
        offset = start + size
        yield StoredBlock(BlockInfo._make(INFO.unpack(info)), view[start:offset], crc)
