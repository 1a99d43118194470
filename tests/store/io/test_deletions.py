"""A journal file loses its name at once, and another thread frees its space."""

import os
import threading

import pytest

from amqbroker.errors import DiskError
from amqbroker.store.format.records import journal_name
from amqbroker.store.io import deletions
from amqbroker.store.io.files import RealDisk


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize("has_space", [True, False])
def test_a_deletion_waits_for_the_space_only_on_a_nearly_full_disk(
    tmp_path, monkeypatch, has_space, is_replaced
):
    monkeypatch.setattr(deletions, "FREE_BYTES_MIN", 0 if has_space else 1 << 62)
    disk, name, may_run = RealDisk(tmp_path), journal_name(1), threading.Event()
    open_count, threads = len(os.listdir("/dev/fd")), set(threading.enumerate())
    for _ in range(deletions.OPEN_FILES_MAX + 1):
        (tmp_path / name).write_bytes(b"data")
        may_run.clear()
        # New threads are held up, as by a slow file system.
        threading.setprofile(lambda *_: may_run.wait())
        try:
            if is_replaced:
                (tmp_path / "new").write_bytes(b"new")
                disk.rename("new", name)
                assert disk.read(name) == b"new"
                (tmp_path / name).unlink()
            else:
                disk.delete(name)
            assert disk.list_names() == []
            may_be_open = not is_replaced or os.major(tmp_path.stat().st_dev) != 0
            assert len(os.listdir("/dev/fd")) == open_count + (has_space and may_be_open)
        finally:
            threading.setprofile(None)
            may_run.set()
        for thread in set(threading.enumerate()) - threads:
            thread.join()
    with pytest.raises(DiskError, match="delete"):
        disk.delete(name)
    assert len(os.listdir("/dev/fd")) == open_count
