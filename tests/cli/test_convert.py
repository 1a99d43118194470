"""`amqbroker journal convert`, and `verify` and `dump` on its result."""

import errno
import os
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from amqbroker import cli
from amqbroker.core.definitions import encoding
from amqbroker.store.encryption.keyring import key_id
from amqbroker.store.format.records import journal_name
from amqbroker.store.io.files import DirectoryLock
from tests.support.store.fake_disk import FakeDisk, contents
from tests.support.store.filled import SEGMENT
from tests.support.store.keys import make_key, tampered
from tests.support.store.segments import SegmentStore


def journal(*args: object, keys: tuple[int, ...] = ()) -> Result:
    environment = {"AMQBROKER_ENCRYPTION_KEYS": ",".join(make_key(n).hex() for n in keys)}
    return CliRunner().invoke(cli.main, ["journal", *map(str, args)], env=environment)


def files_in(directory: Path) -> dict[str, bytes]:
    paths = [path for path in directory.rglob("*") if path.is_file() and path.name != "lock"]
    return {str(path.relative_to(directory)): path.read_bytes() for path in paths}


@pytest.fixture
def plain(tmp_path: Path) -> Path:
    """A plain data directory with a virtual host, a segment and some other files."""
    store = SegmentStore(FakeDisk())
    store.journal.define(encoding.vhost_key("secret"), bytes(4))
    store.move(store.put(1, 2, 3))
    store.commit()
    others = {"node.id": b"abc\n", "notes.txt": b"secret", f"{SEGMENT}.damaged": b"secret"}
    (tmp_path / "plain/queues").mkdir(parents=True)
    for name, data in (contents(store.disk) | others).items():
        (tmp_path / "plain" / name).write_bytes(data)
    return tmp_path / "plain"


def test_convert_encrypts_rekeys_and_decrypts_a_directory(plain: Path, tmp_path: Path) -> None:
    one, two, back = tmp_path / "one", tmp_path / "two", tmp_path / "back"
    before = files_in(plain)
    result = journal("convert", "--data-dir", plain, "--to", one, keys=(1,))
    assert f"encrypted with key {key_id(make_key(1))}\n" in result.stdout
    assert f"Not copied: notes.txt, {SEGMENT}.damaged\n" in result.stdout
    assert files_in(plain) == before
    assert files_in(one)["node.id"] == b"abc\n"
    assert not any(b"secret" in data for data in files_in(one).values())
    assert journal("convert", "--data-dir", one, "--to", two, keys=(2, 1)).exit_code == 0
    assert "add the missing key" in journal("dump", "--data-dir", two, keys=(1,)).stderr
    assert "'secret'" in journal("dump", "--data-dir", two, keys=(2,)).stdout
    assert journal("convert", "--data-dir", two, "--to", back, "--plain", keys=(2,)).exit_code == 0
    assert "format version 3, " in journal("verify", "--data-dir", back).stdout
    assert "'secret'" in journal("dump", "--data-dir", back).stdout


def test_verify_says_what_it_cannot_check_without_a_key(plain: Path, tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    journal("convert", "--data-dir", plain, "--to", copy, keys=(1,))
    (copy / SEGMENT).write_bytes(tampered((copy / SEGMENT).read_bytes()))
    result = journal("verify", "--data-dir", copy)
    assert result.exit_code == 0
    assert "format version 4 with encryption" in result.stdout
    assert "only checksums were verified" in result.stdout
    for keys, text in (((1,), "a block fails authentication"), ((2,), "add the missing key")):
        result = journal("verify", "--data-dir", copy, keys=keys)
        assert (result.exit_code, text in result.stdout) == (1, True)
    assert "no key is configured" in journal("dump", "--data-dir", copy).stderr


@pytest.mark.parametrize(
    "error", [KeyboardInterrupt(), OSError(errno.ENOSPC, "No space left on device")]
)
def test_an_interrupted_conversion_leaves_only_the_original(
    plain: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: BaseException
) -> None:
    before, open_file = files_in(plain), os.open

    def fail_at_journal(path: Path | str, *args: int, **options: int) -> int:
        if Path(path) == tmp_path / "copy.converting" / journal_name(1):
            raise error
        return open_file(path, *args, **options)

    monkeypatch.setattr(os, "open", fail_at_journal)
    result = journal("convert", "--data-dir", plain, "--to", tmp_path / "copy", keys=(1,))
    cause = "No space left" if isinstance(error, OSError) else f"interrupted: {plain} is unchanged"
    assert (result.exit_code, cause in result.stderr) == (1, True)
    assert "Converting" not in result.stderr
    assert (list(tmp_path.iterdir()), files_in(plain)) == ([plain], before)


@pytest.mark.parametrize(
    ("source", "target", "keys", "error"),
    [
        ("plain", "copy", (), "no key is configured"),
        ("plain", "plain/copy", (1,), "is inside the data directory"),
        ("plain", "empty", (1,), "already exists"),
        ("plain", "missing/copy", (1,), "No such file or directory"),
        ("missing", "copy", (1,), "No such file or directory"),
        ("empty", "copy", (1,), "is not a data directory"),
    ],
)
def test_bad_arguments_change_nothing(
    plain: Path, tmp_path: Path, source: str, target: str, keys: tuple[int, ...], error: str
) -> None:
    (tmp_path / "empty").mkdir()
    result = journal(
        "convert", "--data-dir", tmp_path / source, "--to", tmp_path / target, keys=keys
    )
    assert error in result.stderr
    assert sorted(tmp_path.iterdir()) == [tmp_path / "empty", plain]


def test_a_source_named_like_the_temporary_directory_is_not_deleted(
    plain: Path, tmp_path: Path
) -> None:
    source = plain.rename(tmp_path / "copy.converting")
    before = files_in(source)
    result = journal("convert", "--data-dir", source, "--to", tmp_path / "copy", keys=(1,))
    assert (result.exit_code, files_in(source)) == (2, before)


def test_a_conversion_in_place_names_the_files_that_stay_in_plaintext(plain: Path) -> None:
    (plain / "queues/9-1.seg").write_bytes(b"secret of a transient queue")
    (plain / "definitions.new").write_bytes(b"secret")
    result = journal("convert", "--data-dir", plain, "--in-place", keys=(1,))
    assert f"possibly in plaintext: notes.txt, {SEGMENT}.damaged\n" in result.stdout
    files = files_in(plain)
    assert {name for name in files if b"secret" in files[name]} == {
        "notes.txt",
        f"{SEGMENT}.damaged",
    }
    assert list(plain.parent.iterdir()) == [plain]
    assert "'secret'" in journal("dump", "--data-dir", plain, keys=(1,)).stdout
    repeated = journal("convert", "--data-dir", plain, "--in-place", keys=(1,))
    assert ("nothing left to convert" in repeated.stdout, files_in(plain)) == (True, files)


def test_a_conversion_in_place_keeps_a_hard_linked_backup(plain: Path, tmp_path: Path) -> None:
    backup = shutil.copytree(plain, tmp_path / "backup", copy_function=os.link)
    before = files_in(backup)
    assert journal("convert", "--data-dir", plain, "--in-place", keys=(1,)).exit_code == 0
    assert files_in(backup) == before


def test_only_the_owner_converts_in_place(plain: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before, owner = files_in(plain), os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: owner + 1)
    result = journal("convert", "--data-dir", plain, "--in-place", keys=(1,))
    assert (f"belong to user {owner}" in result.stderr, files_in(plain)) == (True, before)


@pytest.mark.parametrize("options", [(), ("--in-place", "--to", "copy")])
def test_a_conversion_needs_one_destination(plain: Path, options: tuple[str, ...]) -> None:
    result = journal("convert", "--data-dir", plain, *options, keys=(1,))
    assert (result.exit_code, "either --in-place or --to" in result.stderr) == (2, True)


def test_a_conversion_refuses_standard_output(plain: Path) -> None:
    result = journal("convert", "--data-dir", plain, "--to", "-", keys=(1,))
    assert (result.exit_code, "needs a directory" in result.stderr) == (2, True)


def test_a_running_node_is_not_converted(plain: Path, tmp_path: Path) -> None:
    lock = DirectoryLock(plain)
    result = journal("convert", "--data-dir", plain, "--to", tmp_path / "copy", keys=(1,))
    lock.release()
    assert f"is in use by process {os.getpid()}" in result.stderr
