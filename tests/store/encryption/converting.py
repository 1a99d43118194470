"""Converts a fake disk from one keyring to another."""

from amqbroker.store.encryption.conversion import Conversion
from amqbroker.store.encryption.keyring import Keyring
from tests.support.store.fake_disk import FakeDisk, contents
from tests.support.store.journal import SEED


def converted(source: FakeDisk, old: Keyring | None, new: Keyring | None) -> FakeDisk:
    """Convert a disk into a new one, simulate a power failure on the new disk, and return it."""
    before = contents(source)
    target = FakeDisk()
    conversion = Conversion(source, old, new, SEED)
    assert sum(conversion.write_to(target)) == conversion.total_bytes
    assert contents(source) == before
    target.crash()
    return target
