"""`amqbroker keys`. test_interrupted_keys.py kills the commands and fills their disk."""

import os
import stat
from pathlib import Path

import pytest
from click.testing import CliRunner

from amqbroker import cli
from amqbroker.store.encryption.keyring import key_id
from amqbroker.store.format.records import journal_name
from tests.cli.encrypted_node import NodeFiles
from tests.support.messages import PERSISTENT
from tests.support.polling import wait_until
from tests.support.process import broker_process
from tests.support.store.filled import SEGMENT
from tests.support.store.keys import flipped, make_key

ONE, TWO, THREE = (key_id(make_key(number)) for number in (1, 2, 3))


def mode_of(file: Path) -> int:
    return stat.S_IMODE(file.stat().st_mode)


@pytest.fixture(autouse=True)
def permissive_umask():
    before = os.umask(0)
    yield
    os.umask(before)


def test_a_key_file_is_created_once_and_is_private(tmp_path: Path) -> None:
    node = NodeFiles(tmp_path)
    assert node.run("keys create").exit_code == 0
    keys = node.keys()
    assert "already has key" in node.run("keys create").stdout
    assert (node.keys(), len(keys), mode_of(node.key_file)) == (keys, 1, 0o600)


def test_a_lost_key_file_is_not_replaced(tmp_path: Path) -> None:
    node = NodeFiles(tmp_path)
    node.fill()
    assert f"with key {ONE}" in node.run("keys create").stderr
    assert "cannot read" in node.run("keys rotate").stderr
    assert not node.key_file.exists()


@pytest.mark.parametrize("command", ["rotate", "retire"])
def test_a_key_file_that_lacks_a_needed_key_is_not_changed(tmp_path: Path, command: str) -> None:
    node = NodeFiles(tmp_path, 3, 2)
    node.fill()
    assert f"needs key {ONE}" in node.run(f"keys {command}").stderr
    assert node.key_ids() == [THREE, TWO]


@pytest.mark.parametrize("mode", [0o600, 0o440])
def test_changes_keep_the_link_mode_and_comments_of_the_key_file(tmp_path: Path, mode: int) -> None:
    node = NodeFiles(tmp_path)
    bodies = node.fill()
    real, comment = tmp_path / "real", "# see the safe\n"
    real.write_text(f"{comment}{make_key(1).hex().upper()}, {make_key(2).hex()}")
    real.chmod(mode)
    node.key_file.symlink_to(real)
    outputs = [node.run(each) for each in ("keys rotate", "journal convert --in-place")]
    assert node.key_ids()[1:] == [ONE, TWO]
    keys = node.keys()
    outputs.append(node.run("keys retire"))
    assert [each.exit_code for each in outputs] == [0, 0, 0]
    assert not any(key.hex() in each.output for key in keys for each in outputs)
    assert (node.keys(), node.recover()) == (keys[:1], bodies)
    assert node.key_file.is_symlink()
    assert comment in real.read_text()
    assert mode_of(real) == mode_of(tmp_path / "real.retired") == mode


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_a_key_file_created_by_root_belongs_to_the_brokers_user(tmp_path: Path) -> None:
    node = NodeFiles(tmp_path)
    node.data.mkdir()
    os.chown(node.data, 5672, 5673)
    for command in ("create", "rotate"):
        assert node.run(f"keys {command}").exit_code == 0
        assert (node.key_file.stat().st_uid, node.key_file.stat().st_gid) == (5672, 5673)


def test_only_unneeded_keys_are_retired_and_backups_can_still_be_read(tmp_path: Path) -> None:
    node = NodeFiles(tmp_path, 3, 2, 1)
    node.fill()
    result = node.run("keys retire")
    assert (result.exit_code, node.key_ids()) == (1, [THREE, ONE])
    assert f"key {ONE} is still needed" in result.stderr
    assert f"earlier backups still need the retired keys. Keep {node.retired}" in result.stderr
    node.run("journal convert --in-place")
    assert (node.run("keys retire").exit_code, node.key_ids()) == (0, [THREE])
    assert node.run("keys retire").stdout == "There is no old key.\n"
    backup = NodeFiles(tmp_path / "backup")
    bodies = backup.fill()
    backup.key_file.write_text(node.key_file.read_text() + node.retired.read_text())
    assert (backup.key_ids(), backup.recover()) == ([THREE, ONE, TWO], bodies)


@pytest.mark.parametrize("place", ["set-aside-1", "damaged files"])
def test_a_key_is_kept_for_data_that_was_put_aside(tmp_path: Path, place: str) -> None:
    node = NodeFiles(tmp_path, 2, 1)
    node.fill()
    if place == "set-aside-1":
        node.fill(path=node.data / place)
    else:
        (node.data / f"{SEGMENT}.damaged").write_bytes((node.data / SEGMENT).read_bytes())
    node.run("journal convert --in-place")
    result = node.run("keys retire")
    assert (result.exit_code, node.key_ids()) == (1, [TWO, ONE])
    assert f" in {place}\n" in result.stderr


@pytest.mark.long
def test_a_key_is_kept_while_a_segment_needs_it_even_if_its_header_is_damaged(
    tmp_path: Path,
) -> None:
    node = NodeFiles(tmp_path, 1)
    with node.broker(memory={"queue_bytes_max": 1 << 20}) as process:
        channel = process.channel()
        channel.declare_queue("q", durable=True)
        channel.fill("q", *[bytes(50_000)] * 60, properties=PERSISTENT)
        node.run("keys rotate")
        wait_until(lambda: not (node.data / journal_name(1)).exists(), "the journal is rewritten")
        assert f"key {ONE} is still needed" in node.run("keys retire").stderr
        assert process.stop() == 0
    for segment in (node.data / "queues").iterdir():
        segment.write_bytes(flipped(segment.read_bytes(), 0))
    assert ".seg is missing or damaged" in node.run("keys retire").stderr
    assert node.key_ids()[1:] == [ONE]


@pytest.mark.parametrize("state", ["missing", "empty", "plain"])
def test_the_wrong_data_directory_retires_nothing(tmp_path: Path, state: str) -> None:
    node = NodeFiles(tmp_path, 2, 1)
    if state == "empty":
        node.data.mkdir()
    elif state == "plain":
        node.fill(is_encrypted=False)
    assert "holds no encrypted data" in node.run("keys retire").stderr
    assert node.key_ids() == [TWO, ONE]


@pytest.mark.parametrize("command", ["create", "rotate", "retire"])
def test_key_commands_refuse_a_key_source_that_is_not_a_file(tmp_path: Path, command: str) -> None:
    environment = {"AMQBROKER_ENCRYPTION_KEYS": make_key(1).hex()}
    arguments = ["keys", command, "--data-dir", str(tmp_path)]
    result = CliRunner().invoke(cli.main, arguments, env=environment)
    assert (result.exit_code, "With another key source" in result.stderr) == (2, True)


def test_the_list_names_the_keys_of_a_backup(tmp_path: Path) -> None:
    node = NodeFiles(tmp_path, 2)
    node.fill()
    unused, missing = node.run("keys list").stdout.splitlines()
    assert unused == f"key {TWO}: no data"
    assert missing.startswith(f"key {ONE} (not configured): ")


@pytest.mark.long
def test_a_running_broker_changes_its_key(tmp_path: Path) -> None:
    node = NodeFiles(tmp_path, 1)
    with node.broker() as process:
        channel = process.channel()
        channel.declare_queue("q", durable=True)
        channel.fill("q", b"old", properties=PERSISTENT)
        assert node.run("keys rotate").exit_code == 0
        process.expect_log(f"encrypted with key {node.key_ids()[0]}, not {ONE}")
        assert f"Retired key {ONE}." in node.run("keys retire --wait 10").stdout
    with node.broker() as process:
        assert process.channel().get_bodies("q") == [b"old"]


def test_a_key_is_not_retired_while_a_running_broker_that_ignores_the_key_file_uses_it(
    tmp_path: Path,
) -> None:
    node = NodeFiles(tmp_path, 1)
    with broker_process(node.data, encryption={"keys": make_key(1).hex()}):
        assert "restart it to use the new key" in node.run("keys rotate").stdout
        assert f"key {ONE} is still needed" in node.run("keys retire").stderr
    assert node.key_ids()[1:] == [ONE]


@pytest.mark.parametrize(("before", "after"), [(0o640, 0o640), (0o644, 0o600)])
def test_an_empty_key_file_is_filled_unless_data_needs_a_key(
    tmp_path: Path, before: int, after: int
) -> None:
    node = NodeFiles(tmp_path)
    node.key_file.touch(mode=before)
    assert node.run("keys create").exit_code == 0
    assert (len(node.keys()), mode_of(node.key_file)) == (1, after)
    node.key_file.write_text("\n")
    node.fill()
    assert f"restore {node.key_file} with key {ONE}" in node.run("keys create").stderr
    assert node.key_file.read_text() == "\n"


def test_retire_refuses_a_directory_other_than_the_configured_one(tmp_path: Path) -> None:
    node, other = NodeFiles(tmp_path, 2, 1), NodeFiles(tmp_path / "other", 2, 1)
    node.fill()
    other.fill()
    assert other.run("journal convert --in-place").exit_code == 0
    result = node.run(f"keys retire --data-dir {other.data}")
    assert (result.exit_code, node.key_ids()) == (2, [TWO, ONE])
    assert "omit --data-dir" in result.stderr


def test_verifying_without_a_needed_key_reports_only_that_key(tmp_path: Path) -> None:
    node = NodeFiles(tmp_path, 2)
    node.fill()
    result = node.run("journal verify")
    refusal, hint = result.stdout.splitlines()
    assert (result.exit_code, ONE in refusal, ".retired" in hint) == (1, True, True)
