"""A copied or reverted data directory marks its repeats, and reuses no stream offset."""

import os
import re
import shutil
import subprocess

import pytest
from click.testing import CliRunner

from amqbroker.cli import main
from amqbroker.store.directory import ORIGIN_NAME
from amqbroker.store.io import files, origin
from amqbroker.store.io.files import open_data_directory
from amqbroker.testing import broker as broker_in_thread
from tests.support.interpreted import needs_interpreted
from tests.support.messages import PERSISTENT
from tests.support.process import broker_process

# More than a horizon's window, so that a crash alone leaves some messages unmarked.
COUNT = 600


def publish(broker, queue, count, **arguments):
    channel = broker.channel()
    channel.declare_queue(queue, durable=True, arguments=arguments)
    channel.confirm()
    for _ in range(count):
        channel.publish(key=queue, properties=PERSISTENT)
    channel.expect_confirms(count)


def append(broker):
    publish(broker, "events", 1, **{"x-queue-type": "stream"})


def marks(broker):
    channel = broker.channel()
    channel.consume("jobs")
    return {channel.expect_delivery().redelivered for _ in range(COUNT)}


def offsets(broker, count):
    channel = broker.channel()
    channel.qos(count)
    channel.consume("events", arguments={"x-stream-offset": "first"})
    return [channel.expect_delivery().properties.headers["x-stream-offset"] for _ in range(count)]


def copy(source, target):
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("*.sock"), dirs_exist_ok=True)


def roll_back(data, snapshot):
    """Revert a directory as its file system would, which leaves no trace in `origin`."""
    record = (snapshot / ORIGIN_NAME).read_bytes() if (snapshot / ORIGIN_NAME).exists() else b""
    for path in data.iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    copy(snapshot, data)
    if record:
        inode = (data / ORIGIN_NAME).stat().st_ino.to_bytes(8)
        (data / ORIGIN_NAME).write_bytes(inode + record[8:])


@pytest.mark.long
@pytest.mark.parametrize("moment", ["running", "stopped", "before an upgrade"])
def test_a_reverted_snapshot_marks_its_repeats_and_skips_the_used_offsets(tmp_path, moment):
    data, snapshot = tmp_path / "data", tmp_path / "snapshot"
    with broker_process(data) as broker:
        publish(broker, "jobs", COUNT)
        append(broker)
        if moment == "running":
            copy(data, snapshot)
        else:
            broker.stop()
            if moment == "before an upgrade":
                (data / ORIGIN_NAME).unlink()
            copy(data, snapshot)
            broker.start_serving()
        append(broker)
        assert (marks(broker), offsets(broker, 2)) == ({False}, [0, 1])
    used = 1
    for _ in range(2):
        roll_back(data, snapshot)
        with broker_process(data) as broker:
            append(broker)
            first, last = offsets(broker, 2)
            assert (marks(broker), first, used < last < 2**53) == ({True}, 0, True)
            used = last


@pytest.mark.long
@pytest.mark.parametrize("way", ["restore", "copy"])
def test_no_restore_of_a_backup_reuses_an_offset_and_later_starts_leave_no_gap(tmp_path, way):
    data, backup, used = tmp_path / "data", tmp_path / "monday", 0
    with broker_process(data) as broker:
        append(broker)
        broker.control("backup", str(backup))
    for _ in range(2):
        shutil.rmtree(data)
        if way == "copy":
            copy(backup, data)
        else:
            CliRunner().invoke(main, ["restore", str(backup), "--data-dir", str(data)])
        with broker_process(data) as broker:
            for kill in (True, False):
                append(broker)
                broker.restart(kill=kill)
            append(broker)
            first, second, third, last = offsets(broker, 4)
        assert (first, third - second, last - second) == (0, 1, 2)
        assert second > used + 1
        used = last


def verdict(data, is_cluster_node=False):
    directory = open_data_directory(data, is_cluster_node=is_cluster_node)
    directory.close()
    return directory.recovered.may_be_outdated, directory.recovered.is_restored


@pytest.mark.parametrize("is_cluster_node", [False, True])
def test_the_evidence_of_a_revert_outlasts_a_start_that_stores_nothing(tmp_path, is_cluster_node):
    data, snapshot = tmp_path / "data", tmp_path / "snapshot"
    assert verdict(data, is_cluster_node) == (False, False)
    copy(data, snapshot)
    assert verdict(data, is_cluster_node) == (False, False)
    roll_back(data, snapshot)
    for _ in range(3):
        assert verdict(data, is_cluster_node) == (True, True)


def test_after_a_reboot_only_a_copy_is_doubted(tmp_path, monkeypatch):
    data = tmp_path / "data"
    verdict(data)
    monkeypatch.setattr(files, "_memory_directory", lambda: None)
    assert verdict(data) == (False, False)
    data = data.rename(tmp_path / "renamed")
    assert verdict(data) == (False, False)
    copy(data, tmp_path / "copy")
    assert verdict(tmp_path / "copy") == (True, True)


def copy_origin_with_its_inode_number(data):
    """Leave `origin` as a copy does that keeps modification times and gets the same number."""
    path = data / ORIGIN_NAME
    earlier_ns = path.stat().st_mtime_ns - 10**9
    os.utime(path, ns=(earlier_ns, earlier_ns))


def change_only_the_change_time(data, mode=0o600):
    """A chown, a hard link and a new SELinux label do the same."""
    path = data / ORIGIN_NAME
    path.chmod(mode)
    while path.stat().st_ctime_ns == path.stat().st_mtime_ns:
        path.chmod(mode)


def test_the_birth_time_tells_a_copy_from_a_change_of_attributes(tmp_path):
    verdict(tmp_path)
    shown = subprocess.run(["stat", "-c", "%.9W", tmp_path / ORIGIN_NAME], capture_output=True)
    if shown.returncode or not shown.stdout[:1].strip(b"0-?"):
        pytest.skip("this file system has no birth times")
    assert origin.birth_time_ns(tmp_path / ORIGIN_NAME) == int(re.sub(rb"\D", b"", shown.stdout))
    change_only_the_change_time(tmp_path)
    assert verdict(tmp_path) == (False, False)
    copy_origin_with_its_inode_number(tmp_path)
    change_only_the_change_time(tmp_path, 0o660)
    assert verdict(tmp_path) == (True, True)


def test_a_copy_over_the_directory_is_noticed_without_its_times(tmp_path):
    verdict(tmp_path)
    if not origin.birth_time_ns(tmp_path / ORIGIN_NAME):
        pytest.skip("this file system has no birth times")
    later_ns = (tmp_path / ORIGIN_NAME).stat().st_mtime_ns + 10**9
    os.utime(tmp_path / ORIGIN_NAME, ns=(later_ns, later_ns))
    assert verdict(tmp_path) == (True, False)


@needs_interpreted
def test_without_birth_times_the_change_time_decides(tmp_path, monkeypatch):
    monkeypatch.setattr(origin, "birth_time_ns", lambda _: 0)
    for _ in range(2):
        assert verdict(tmp_path) == (False, False)
    change_only_the_change_time(tmp_path)
    assert verdict(tmp_path) == (True, False)
    # That is what a pod's fsGroup does.
    change_only_the_change_time(tmp_path, 0o660)
    assert verdict(tmp_path) == (False, False)


@pytest.mark.long
@pytest.mark.parametrize("evidence", ["inode number", "birth time", "journal ends", "restored"])
def test_a_start_logs_its_evidence_once(tmp_path, caplog, evidence):
    data, snapshot = tmp_path / "data", tmp_path / "snapshot"

    def warnings(directory):
        caplog.clear()
        with broker_in_thread(data_dir=str(directory)):
            return [line for line in caplog.messages if "outdated copy" in line]

    assert warnings(data) == []
    copy(data, snapshot)
    assert warnings(data) == []
    if evidence == "inode number":
        data = snapshot
    elif evidence == "birth time":
        copy_origin_with_its_inode_number(data)
    elif evidence == "journal ends":
        roll_back(data, snapshot)
    else:
        origin.mark_as_copy(data)
    (line,) = warnings(data)
    assert evidence in line
    assert warnings(data) == []
