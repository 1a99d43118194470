"""Journal padding: small batches overwrite zeros, and no crash loses confirmed data."""

import pytest

from amqbroker.errors import DiskError, DiskFullError
from amqbroker.store.format.records import journal_name
from amqbroker.store.journal.appender import (
    BATCHES_BEFORE_NEW_PADDING,
    BATCHES_BEFORE_PADDING,
    PADDING_BYTES,
)
from amqbroker.store.journal.batch import SMALL_BATCH_BYTES
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import Store, bodies, take

NAME = journal_name(1)


def store_with_padding(disk: FakeDisk) -> tuple[Store, list[bytes]]:
    """Return a store whose small batches have triggered padding, and the bodies published."""
    store = Store(disk)
    sent = [b"%d" % number for number in range(BATCHES_BEFORE_PADDING + 4)]
    for body in sent:
        store.publish(body, 1)
        store.commit()
    return store, sent


def test_small_batches_overwrite_the_padding() -> None:
    disk = FakeDisk()
    store, _ = store_with_padding(disk)
    size = len(disk.content(NAME))
    assert size > PADDING_BYTES
    store.publish(b"small", 1)
    store.commit()
    assert len(disk.content(NAME)) == size
    store.publish(bytes(SMALL_BATCH_BYTES), 1)
    store.commit()
    assert len(disk.content(NAME)) < size
    assert disk.content(NAME)[-1:] == b"\0"


def test_discarded_padding_returns_only_after_a_long_run_of_small_batches() -> None:
    disk = FakeDisk()
    store, _ = store_with_padding(disk)
    for body in [bytes(SMALL_BATCH_BYTES), *[b"small"] * BATCHES_BEFORE_NEW_PADDING]:
        store.publish(body, 1)
        store.commit()
    assert disk.content(NAME).endswith(b"small")
    store.publish(b"small", 1)
    store.commit()
    assert disk.content(NAME).endswith(bytes(PADDING_BYTES))


def test_padding_left_by_a_kill_is_truncated_and_not_reported_as_damage() -> None:
    disk = FakeDisk()
    _, sent = store_with_padding(disk)
    recovered = Store(disk).recovered
    assert bodies(recovered) == {1: sent}
    assert recovered.problems == []
    assert recovered.tail_is_padding
    assert len(disk.content(NAME)) < PADDING_BYTES
    again = Store(disk).recovered
    assert again.torn_tail is None
    assert bodies(again) == {1: sent}


def test_a_clean_stop_removes_the_padding() -> None:
    disk = FakeDisk()
    store, sent = store_with_padding(disk)
    store.journal.stop([])
    store.commit()
    recovered = Store(disk).recovered
    assert recovered.clean
    assert recovered.torn_tail is None
    assert bodies(recovered) == {1: sent}


def cut_power_in_a_sync(store: Store, kept: int) -> None:
    """Write the next batch, and crash during its fsync. `kept` selects the surviving sectors."""
    batch = take(store.journal)
    store.disk.fail_at_call = store.disk.calls + 2
    with pytest.raises(DiskError, match=f"cannot sync {NAME}"):
        store.files.write(batch)
    store.disk.crash(overwrites=kept)


def test_a_journal_file_is_only_appended_to_once_its_padding_is_truncated() -> None:
    """A backup relies on the journal file's existing bytes not changing while it copies them."""
    disk = FakeDisk()
    store, sent = store_with_padding(disk)
    store.files.truncate_padding()
    copy = disk.content(NAME)
    store.publish(b"later", 1)
    store.commit()
    assert disk.content(NAME).startswith(copy)
    disk.put(NAME, copy)
    assert bodies(Store(disk).recovered) == {1: sent}


@pytest.mark.parametrize("kept", range(32))
def test_any_torn_write_into_the_padding_keeps_the_earlier_batches(kept: int) -> None:
    disk = FakeDisk()
    store, sent = store_with_padding(disk)
    store.publish(b"m" * 150, 1)
    cut_power_in_a_sync(store, kept)
    recovered = Store(disk).recovered
    assert bodies(recovered)[1][: len(sent)] == sent
    assert recovered.problems == []


@pytest.mark.parametrize("kept", range(32))
def test_reordered_writes_into_the_padding_are_not_mistaken_for_damage(kept: int) -> None:
    """The disk may persist a later block before an earlier, unsynced one."""
    disk = FakeDisk()
    store, sent = store_with_padding(disk)
    (settled,) = store.publish(b"settled", 1)
    store.commit()
    store.settle(settled)
    batch = store.commit()
    assert batch is not None
    assert not batch.sync
    store.publish(b"last", 1)
    cut_power_in_a_sync(store, kept)
    recovered = Store(disk).recovered
    assert bodies(recovered)[1][: len(sent)] == sent
    assert recovered.problems == []


def test_a_refused_batch_leaves_the_earlier_batches_in_the_padding_intact() -> None:
    disk = FakeDisk()
    store, sent = store_with_padding(disk)
    disk.capacity_bytes = sum(len(disk.content(name)) for name in disk.names())
    store.publish(b"small", 1)
    store.commit()
    store.publish(bytes(PADDING_BYTES * 2), 1)
    with pytest.raises(DiskFullError):
        store.files.write(take(store.journal))
    store.journal.on_disk_full("no room")
    disk.capacity_bytes = 1 << 40
    store.journal.retry(tries_all=True)
    store.commit()
    assert bodies(Store(disk).recovered)[1] == [*sent, b"small", bytes(PADDING_BYTES * 2)]
