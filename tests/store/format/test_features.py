"""Feature flags, which turn a data directory of format 3 into one of format 4."""

import pytest

from amqbroker.errors import DiskError
from amqbroker.store.directory import read_directory
from amqbroker.store.format.features import STREAMS
from amqbroker.store.format.mark import MARK_NAME
from amqbroker.store.format.records import JOURNAL_MAGIC, SNAPSHOT_NAME, file_header, journal_name
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import SEED, Store, bodies, take


def versions(disk: FakeDisk) -> dict[str, int]:
    names = [name for name in disk.list_names() if name.startswith(("journal", SNAPSHOT_NAME))]
    return {name: int.from_bytes(disk.content(name)[8:12], "big") for name in names}


def store_with_streams() -> Store:
    store = Store(FakeDisk())
    store.publish(b"before", 1)
    store.commit()
    store.journal.require_feature(STREAMS)
    store.journal.define(b"stream", b"definition")
    return store


def test_a_directory_without_feature_flags_keeps_format_version_3() -> None:
    store = Store(FakeDisk())
    store.publish(b"message", 1)
    store.commit()
    assert set(versions(store.disk).values()) == {3}


def test_a_new_feature_flag_starts_a_file_of_format_version_4() -> None:
    store = store_with_streams()
    store.commit()
    assert versions(store.disk) == {journal_name(1): 3, journal_name(2): 4, MARK_NAME: 4}
    recovered = read_directory(store.disk)
    assert (recovered.features, recovered.problems) == (STREAMS, [])
    assert recovered.definitions == {b"stream": b"definition"}
    assert bodies(recovered) == {1: [b"before"]}


def test_a_feature_flag_survives_restarts_and_compaction() -> None:
    store = store_with_streams()
    store.commit()
    store = Store(store.disk)
    assert store.journal.format.features & STREAMS
    store.settle(*store.recovered.messages[1])
    store.commit()
    assert versions(store.disk) == {
        SNAPSHOT_NAME: 4,
        "definitions.copy": 4,
        journal_name(3): 4,
        MARK_NAME: 4,
    }


def test_a_feature_survives_the_rollback_of_an_earlier_batch() -> None:
    store = Store(FakeDisk())
    store.publish(b"message", 1)
    take(store.journal)
    store.journal.require_feature(STREAMS)
    store.journal.on_disk_full("no space")
    store.journal.retry(tries_all=True)
    store.commit()
    recovered = read_directory(store.disk)
    assert (recovered.features, bodies(recovered)) == (STREAMS, {1: [b"message"]})


def test_blocks_after_a_damaged_version_4_header_are_recovered() -> None:
    store = store_with_streams()
    store.commit()
    content = bytearray(store.disk.content(journal_name(2)))
    content[30] ^= 1
    store.disk.put(journal_name(2), bytes(content))
    recovered = read_directory(store.disk)
    assert (recovered.features, recovered.definitions) == (STREAMS, {b"stream": b"definition"})


def test_an_unknown_feature_flag_is_refused() -> None:
    disk = FakeDisk()
    disk.put(journal_name(1), file_header(JOURNAL_MAGIC, 1, SEED, STREAMS | 64))
    with pytest.raises(DiskError, match=r"does not know \(flag 64\): start the newer program"):
        Store(disk)
    assert disk.list_names() == [journal_name(1)]
