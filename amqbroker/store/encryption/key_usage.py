"""Determines the keys that a data directory needs from the headers of its files."""

from collections.abc import Iterator

from amqbroker.errors import DiskError
from amqbroker.store.disk import Disk
from amqbroker.store.encryption.keyring import Keyring, key_id_in
from amqbroker.store.format.features import ENCRYPTION
from amqbroker.store.format.mark import MARK_MAGIC, MARK_NAME
from amqbroker.store.format.records import (
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    SNAPSHOT_MAGIC,
    SNAPSHOT_NAMES,
    FileHeader,
    journal_number,
    read_file_header,
)
from amqbroker.store.format.segment_file import SEGMENT_MAGIC, SEGMENT_SUFFIX, SEGMENTS_DIRECTORY


def check_encryption(name: str, features: int, keyring: Keyring | None) -> None:
    """Raise DiskError unless file `name` is encrypted if and only if keys are configured."""
    if features & ENCRYPTION and keyring is None:
        raise DiskError(
            "the data directory is encrypted, but no key is configured: set encryption.key_file,"
            " encryption.key_command or AMQBROKER_ENCRYPTION_KEYS"
        )
    if not features & ENCRYPTION and keyring is not None:
        raise DiskError(
            f"{name} is not encrypted, but a key is configured: encrypt the data directory with"
            " `amqbroker journal convert --in-place`, or remove the key"
        )


def check_key(name: str, seed: bytes, keyring: Keyring) -> None:
    """Raise DiskError unless `keyring` has the key of file `name`."""
    if key_id_in(seed) not in keyring.key_ids:
        raise DiskError(
            f"{name} is encrypted with key {key_id_in(seed)}, which is not among the configured"
            f" keys ({', '.join(keyring.key_ids)}): add the missing key"
        )


def stored_features(disk: Disk) -> int:
    """Return a data directory's feature flags without reading any block."""
    features = 0
    for name in disk.list_names():
        header = _header_of(disk, name)
        if header is not None:
            features |= header.features
    return features


def bytes_by_key(disk: Disk, suffix: str = "") -> dict[str, int]:
    """Return the total size of the files that each key encrypts, by key id.

    With a `suffix`, count the files that were renamed with it instead.
    """
    totals: dict[str, int] = {}
    for name, size in _file_sizes(disk):
        is_counted = name.endswith(suffix) and name != MARK_NAME + suffix
        header = _header_of(disk, name, suffix) if is_counted else None
        if header is not None:
            key = key_id_in(header.seed)
            totals[key] = totals.get(key, 0) + size
    return totals


def _file_sizes(disk: Disk) -> Iterator[tuple[str, int]]:
    yield from disk.sizes("").items()
    for name, size in disk.sizes(SEGMENTS_DIRECTORY).items():
        yield f"{SEGMENTS_DIRECTORY}/{name}", size


def _header_of(disk: Disk, name: str, suffix: str = "") -> FileHeader | None:
    """Return a file's header, or None if it has none, is damaged, or was just deleted."""
    original = name.removesuffix(suffix)
    if journal_number(original) is not None:
        magic = JOURNAL_MAGIC
    elif original in SNAPSHOT_NAMES:
        magic = SNAPSHOT_MAGIC
    elif original == MARK_NAME:
        magic = MARK_MAGIC
    elif original.endswith(SEGMENT_SUFFIX):
        magic = SEGMENT_MAGIC
    else:
        return None
    try:
        return read_file_header(name, disk.read_at(name, 0, FILE_HEADER_BYTES), magic)
    except DiskError:
        return None
