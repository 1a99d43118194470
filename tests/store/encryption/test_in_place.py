"""Converting a data directory in place survives a power cut at any call, and a full disk."""

from contextlib import suppress
from copy import deepcopy
from itertools import count

import pytest

from amqbroker.errors import DiskError, DiskFullError
from amqbroker.store.directory import open_directory
from amqbroker.store.encryption.conversion import Conversion
from amqbroker.store.encryption.in_place import convert_in_place, is_half_converted, settle
from amqbroker.store.encryption.key_usage import bytes_by_key, stored_features
from amqbroker.store.format.features import ENCRYPTION
from amqbroker.store.format.mark import MARK_NEW_NAME
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.filled import filled_disk, stored_bodies
from tests.support.store.journal import SEED
from tests.support.store.keys import make_keyring

# Which of the unsynced directory changes survive a power cut: none, all, and two mixes.
KEPT_CHANGES = (0, -1, 0x5555_5555, 0xAAAA_AAAA)


def keyring_of(disk: FakeDisk):
    return make_keyring(2, 1) if stored_features(disk) & ENCRYPTION else None


def convert(disk: FakeDisk, is_encrypted: bool) -> None:
    new = make_keyring(2) if is_encrypted else None
    convert_in_place(disk, Conversion(disk, keyring_of(disk), new, SEED), lambda _size: None)


def contents(disk: FakeDisk) -> dict[str, bytes]:
    return {name: disk.content(name) for name in disk.names()}


@pytest.mark.long
@pytest.mark.parametrize(("before", "after"), [(False, True), (True, True), (True, False)])
def test_a_power_failure_during_conversion_leaves_the_old_or_the_new_format(
    before: bool, after: bool
) -> None:
    original = filled_disk(is_encrypted=before)
    original.crash(kept_changes=-1)
    bodies = stored_bodies(original, keyring_of(original))
    outcomes = set()
    for call in count(1):
        interrupted = deepcopy(original)
        interrupted.fail_at_call = interrupted.calls + call
        with suppress(DiskError):
            convert(interrupted, after)
        for kept in KEPT_CHANGES:
            disk = deepcopy(interrupted)
            disk.crash(kept_bytes=40, kept_changes=kept)
            if is_half_converted(disk):
                outcomes.add("half converted")
                with pytest.raises(DiskError, match="does not know"):
                    open_directory(disk, SEED, keyring=keyring_of(disk))
            settle(disk)
            if MARK_NEW_NAME in disk.names():
                disk.delete(MARK_NEW_NAME)  # as every start does
            assert stored_bodies(disk, keyring_of(disk)) == bodies
            assert disk.names() == original.names()
            if contents(disk) == contents(original):
                outcomes.add("old")
            elif after:
                outcomes.add("new")
                assert list(bytes_by_key(disk)) == make_keyring(2).key_ids
            else:
                outcomes.add("new")
                assert keyring_of(disk) is None
        if interrupted.calls < interrupted.fail_at_call:
            break
    assert outcomes == {"old", "half converted", "new"}
    interrupted.crash()
    assert not is_half_converted(interrupted)


def test_a_conversion_that_fills_the_disk_changes_nothing() -> None:
    original = filled_disk()
    used = sum(map(len, contents(original).values()))
    for free in count(0, 16):
        disk = deepcopy(original)
        disk.capacity_bytes = used + free
        try:
            convert(disk, True)
        except DiskFullError:
            assert contents(disk) == contents(original)
        else:
            break
    assert free > used // 2
    assert stored_bodies(disk, make_keyring(2)) == stored_bodies(original, make_keyring(1))
