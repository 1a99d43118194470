"""Compares a node's data with the encryption settings that a bundle gives it."""

import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from amqbroker.config.encryption import key_sources, parse_keys
from amqbroker.deployment.setup.files import read_if_present
from amqbroker.deployment.setup.installation.changes import Changes
from amqbroker.errors import DiskError
from amqbroker.server.installation import is_empty
from amqbroker.store.directory import SET_ASIDE_PREFIX
from amqbroker.store.encryption.in_place import is_half_converted
from amqbroker.store.encryption.key_usage import bytes_by_key, stored_features
from amqbroker.store.encryption.keyring import key_id
from amqbroker.store.format.features import ENCRYPTION
from amqbroker.store.io.files import RealDisk
from amqbroker.store.io.swap import KEPT_PREFIX
from amqbroker.text.formats import format_size


def is_encrypted(data: Path) -> bool:
    return not is_empty(data) and bool(stored_features(RealDisk(data)) & ENCRYPTION)


def needs_conversion(changes: Changes) -> bool:
    data = changes.layout.data
    if is_empty(data) or not key_sources(changes.config.encryption):
        return False
    return is_half_converted(RealDisk(data)) or not is_encrypted(data)


def plaintext_warnings(changes: Changes) -> Iterator[str]:
    """Yield a warning for each old data directory that remains unencrypted."""
    if key_sources(changes.config.encryption):
        for prefix in (KEPT_PREFIX, SET_ASIDE_PREFIX):
            for path in sorted(changes.layout.data.glob(f"{prefix}*")):
                with suppress(DiskError):
                    if not (is_empty(path) or is_encrypted(path)):
                        yield f"{path} stays in plaintext: delete it once you do not need its data"


def space_problems(changes: Changes) -> Iterator[str]:
    """Check that a conversion has room for its copies, before the broker stops for it."""
    data = changes.layout.data
    if not needs_conversion(changes) or is_half_converted(RealDisk(data)):
        return
    needed, free = sum(bytes_by_key(RealDisk(data)).values()), shutil.disk_usage(data).free
    if needed > free:
        yield (
            f"encrypting {data} needs {format_size(needed)} for a copy, but only "
            f"{format_size(free)} are free: grow the disk, or consume some messages"
        )


def key_problems(changes: Changes) -> Iterator[str]:
    """Check that the changes leave the node every key that its data needs."""
    settings, data = changes.config.encryption, changes.layout.data
    file = Path(settings.key_file)
    is_changed = file in changes.writes or any(key[0] == "encryption" for key in changes.settings)
    if settings.key_command or not is_changed:
        return
    text: str | None = settings.keys
    if settings.key_file:
        text = changes.writes.get(file) or read_if_present(file)
    try:
        keys = set(map(key_id, parse_keys(text or ""))) if key_sources(settings) else set()
    except ValueError as error:
        yield f"{file}: {error}"
        return
    if is_encrypted(data) and (missing := sorted(bytes_by_key(RealDisk(data)).keys() - keys)):
        yield (
            f"{data} needs the encryption key {', '.join(missing)}, which the bundle lacks: see "
            '"Encrypt a generated cluster" in docs/ENCRYPTION.md'
        )
