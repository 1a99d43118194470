"""`amqbroker backup -` writes an archive that `restore -` reads, or fails."""

import io
import os
import subprocess
import sys
import tarfile
from pathlib import Path

import pika
import pytest
from click.testing import CliRunner

from amqbroker.cli import main
from amqbroker.cli.archive import temporary_backup, write_archive
from amqbroker.store.io.backup import TEMPORARY_PREFIX
from amqbroker.store.io.files import open_data_directory
from amqbroker.testing import broker
from tests.support.polling import WAIT_S, wait_until


def run(*arguments, **options):
    return CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False, **options)


@pytest.fixture
def archive(running, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True)
        channel.basic_publish("", "q", b"kept", pika.BasicProperties(delivery_mode=2))
    done = run("backup", "--data-dir", running.config.data_dir, "-")
    assert (done.exit_code, done.stderr) == (0, "")
    assert not [*Path(running.config.data_dir).glob(f"{TEMPORARY_PREFIX}*"), *tmp_path.glob("-")]
    return done.stdout_bytes


def test_restore_reads_the_archive(archive, tmp_path):
    assert run("restore", "--data-dir", tmp_path / "new", "-", input=archive).exit_code == 0
    with (
        broker(data_dir=str(tmp_path / "new")) as restored,
        pika.BlockingConnection(pika.URLParameters(restored.url)) as connection,
    ):
        assert connection.channel().basic_get("q")[2] == b"kept"


def test_an_archive_that_ends_between_two_files_is_refused(archive, tmp_path):
    with tarfile.open(fileobj=io.BytesIO(archive)) as whole:
        ends = [member.offset for member in whole]
        whole.fileobj.seek(0)
        plain = whole.fileobj.read()
    for end in ends:
        assert run("restore", "--data-dir", tmp_path / "new", "-", input=plain[:end]).exit_code == 1


def test_json_cannot_share_standard_output(running):
    done = run("backup", "--json", "--data-dir", running.config.data_dir, "-")
    assert (done.exit_code, done.stdout) == (64, "")


def test_no_archive_is_written_if_a_file_is_missing(tmp_path):
    with pytest.raises(OSError, match="only 0 of the 3 files"):
        write_archive(tmp_path / "gone", 3, output := io.BytesIO())
    assert output.getvalue() == b""


def test_a_start_removes_the_backup_of_a_killed_command(tmp_path):
    (left := tmp_path / f"{TEMPORARY_PREFIX}1").mkdir()
    open_data_directory(tmp_path).close()
    assert not left.exists()


def test_a_start_keeps_a_backup_that_is_being_read(tmp_path):
    with temporary_backup(tmp_path) as directory:
        directory.mkdir()
        open_data_directory(tmp_path).close()
        assert directory.exists()
    assert not list(tmp_path.glob(f"{TEMPORARY_PREFIX}*"))


@pytest.mark.long
def test_the_broker_removes_the_backup_of_a_killed_command_and_no_other(running, tmp_path):
    def start():
        command = [sys.executable, "-m", "amqbroker", "backup", "--data-dir", data, "-"]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, bufsize=0)
        return process, process.stdout.read(1)

    def entries():
        return set(data.glob(f"{TEMPORARY_PREFIX}*"))

    data, body = Path(running.config.data_dir), os.urandom(1_000_000)
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True)
        channel.basic_publish("", "q", body, pika.BasicProperties(delivery_mode=2))
    slow, first_byte = start()
    with slow:
        (data / f"{TEMPORARY_PREFIX}unlocked").mkdir()
        kept = entries()
        with start()[0] as killed:
            assert entries() > kept
            killed.kill()
        wait_until(lambda: entries() == kept, "the removal")
        archive = first_byte + slow.communicate(timeout=WAIT_S)[0]
    assert run("restore", "--data-dir", tmp_path / "new", "-", input=archive).exit_code == 0
