"""The file `journal.seeds`, with which a journal file that has lost its header can be read.

Block header CRCs depend on the seed in the file header. The seed could be computed from any block,
but that block might be an imitation in a message body. Each start therefore saves the seeds of the
existing journal files and its own, as a series of file headers with the magic "AMQBSEED".
"""

from typing import Final

from amqbroker.store.encryption.keyring import KEY_ID_BYTES, Keyring
from amqbroker.store.format.features import FEATURE_NAMES
from amqbroker.store.format.records import (
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    file_header,
    read_file_header,
)

SEEDS_MAGIC: Final = b"AMQBSEED"
SEEDS_NAME: Final = "journal.seeds"


def encode_seeds(seeds: list[bytes]) -> bytes:
    return b"".join([file_header(SEEDS_MAGIC, 0, seed) for seed in dict.fromkeys(seeds)])


def read_seeds(data: bytes) -> list[bytes]:
    """Return the seeds whose entries are intact."""
    headers = [
        read_file_header(SEEDS_NAME, data[at : at + FILE_HEADER_BYTES], SEEDS_MAGIC)
        for at in range(0, len(data), FILE_HEADER_BYTES)
    ]
    return [header.seed for header in headers if header is not None]


def possible_headers(number: int, seeds: list[bytes], keyring: Keyring | None) -> list[bytes]:
    """Return every header that a journal file can have if its run had one of these seeds.

    A run may add features and change its key, and both alter the seed.
    """
    key_ids = [] if keyring is None else [bytes.fromhex(each) for each in keyring.key_ids]
    rekeyed = [seed[:-KEY_ID_BYTES] + key_id for seed in seeds for key_id in key_ids]
    return [
        file_header(JOURNAL_MAGIC, number, seed, features)
        for seed in dict.fromkeys(seeds + rekeyed)
        for features in range(sum(FEATURE_NAMES) + 1)
    ]
