"""Encrypted blocks, and how recovery treats wrong keys and tampering."""

from copy import deepcopy

import pytest

from amqbroker.errors import DiskError
from amqbroker.store.directory import open_directory, read_directory
from amqbroker.store.encryption.keyring import (
    NONCE_BYTES,
    OVERHEAD_BYTES,
    SALT_BYTES,
    TAMPERED_BLOCK,
    FileCipher,
    Keyring,
    key_id,
)
from amqbroker.store.format.mark import MARK_NAME
from amqbroker.store.format.records import (
    FILE_HEADER_BYTES,
    SNAPSHOT_COPY_NAME,
    SNAPSHOT_NAME,
    journal_name,
)
from amqbroker.store.recovery.inspect import inspect_directory, stored_messages
from tests.support.store.fake_disk import FakeDisk, contents
from tests.support.store.filled import SEGMENT, filled_disk
from tests.support.store.journal import SEED, Store, bodies
from tests.support.store.keys import (
    blocks_of,
    flipped,
    make_key,
    make_keyring,
    tampered,
    with_valid_crcs,
)


def refusal(disk: FakeDisk, keyring: Keyring | None) -> str:
    """Return the reason why a start is refused, after checking that the start changed nothing."""
    before = contents(disk)
    with pytest.raises(DiskError) as caught:
        open_directory(disk, SEED, keyring=keyring)
    assert contents(disk) == before
    return str(caught.value)


def test_every_byte_of_a_block_is_authenticated() -> None:
    cipher = FileCipher(make_keyring(1), "file")
    payload = b"".join(cipher.encrypt(b"header", [b"rec", b"ords"]))
    assert len(payload) == len(b"records") + OVERHEAD_BYTES
    assert cipher.decrypt(b"header", memoryview(payload)) == b"records"
    assert cipher.decrypt(b"Header", memoryview(payload)) is None
    for position in range(len(payload)):
        changed = bytearray(payload)
        changed[position] ^= 1
        assert cipher.decrypt(b"header", memoryview(changed)) is None
        assert cipher.decrypt(b"header", memoryview(payload[:position])) is None


def test_a_removed_key_can_no_longer_decrypt() -> None:
    keyring = make_keyring(1)
    payload = memoryview(b"".join(keyring.encrypt(b"records", b"")))
    keyring.replace_keys([make_key(2), make_key(1)])
    assert keyring.decrypt(payload, b"") == b"records"
    keyring.replace_keys([make_key(2)])
    assert keyring.decrypt(payload, b"") is None


def test_copies_of_a_directory_never_share_a_salt_or_nonce() -> None:
    original = filled_disk()
    salts, nonces = set(), set()
    for disk in (deepcopy(original), deepcopy(original)):
        _, journal, files = open_directory(disk, SEED, keyring=make_keyring(1))
        journal.define(b"key", b"value")
        files.write(journal.take_batch())
        content = disk.content(journal_name(4))
        for _, start, _ in blocks_of(content):
            salts.add(content[start:][:SALT_BYTES])
            nonces.add(content[start + SALT_BYTES :][:NONCE_BYTES])
    assert (len(salts), len(nonces)) == (2, 4)


def test_an_encrypted_directory_contains_no_plaintext_and_recovers_fully() -> None:
    disk = filled_disk()
    assert not any(b"secret" in data or b"header" in data for data in contents(disk).values())
    recovered = read_directory(disk, make_keyring(1))
    assert recovered.definitions == {b"secret name": b"secret hash"}
    assert bodies(recovered) == {2: [b"secret one", b"secret two"]}
    assert [each.message.body for each in stored_messages(disk, recovered, 1)] == [b"1", b"2", b"3"]


def test_a_start_without_the_key_is_refused() -> None:
    disk = filled_disk()
    assert "is encrypted, but no key is configured" in refusal(disk, None)
    needed, given = key_id(make_key(1)), key_id(make_key(2))
    expected = f"with key {needed}, which is not among the configured keys ({given})"
    assert expected in refusal(disk, make_keyring(2))


def test_a_start_without_the_key_of_a_segment_is_refused() -> None:
    disk = filled_disk()
    disk.keys.rotate()
    store = Store(disk)
    store.settle(*store.recovered.messages[2])
    store.commit()
    assert refusal(disk, make_keyring(2)).startswith(f"{SEGMENT} is encrypted with key")


def test_unencrypted_files_are_refused_if_a_key_is_configured() -> None:
    plain, disk = filled_disk(is_encrypted=False), filled_disk()
    assert "journal convert" in refusal(plain, make_keyring(1))
    disk.put(journal_name(3), plain.content(journal_name(3)))
    assert refusal(disk, make_keyring(1)).startswith(f"{journal_name(3)} is not encrypted")


@pytest.mark.parametrize("name", [SNAPSHOT_NAME, journal_name(2), journal_name(3)])
def test_a_tampered_block_stops_the_startup(name: str) -> None:
    disk = filled_disk()
    disk.put(name, tampered(disk.content(name)))
    assert refusal(disk, make_keyring(1)).startswith(f"{name}, offset 32: {TAMPERED_BLOCK}")
    report = inspect_directory(disk, make_keyring(1))
    assert [str(each) for each in report.problems] == [f"{name}, offset 32: {TAMPERED_BLOCK}"]


@pytest.mark.parametrize("name", [SNAPSHOT_NAME, MARK_NAME, journal_name(2), journal_name(3)])
def test_one_flipped_bit_in_an_encrypted_file_stops_the_startup(name: str) -> None:
    disk = filled_disk()
    disk.delete(SNAPSHOT_COPY_NAME)
    content = disk.content(name)
    for offset in range(0, len(content), 3):
        disk.put(name, flipped(content, offset))
        reason = refusal(disk, make_keyring(1))
        assert name in reason
        assert inspect_directory(disk, make_keyring(1)).refusal == reason
        assert ("encryption.on_damage" in reason) == (name != SNAPSHOT_NAME)


def test_a_torn_write_does_not_stop_an_encrypted_startup() -> None:
    disk = filled_disk()
    store = Store(disk)
    mark = disk.content(MARK_NAME)
    store.publish(b"unconfirmed", 2)
    store.commit()
    disk.put(MARK_NAME, mark)
    disk.put(journal_name(4), flipped(disk.content(journal_name(4)), -1))
    assert bodies(Store(disk).recovered) == {2: [b"secret one", b"secret two"]}


def test_tampering_is_not_skipped_as_damage() -> None:
    disk = filled_disk()
    disk.put(journal_name(2), tampered(disk.content(journal_name(2))))
    disk.keys.skips_damage = True
    assert TAMPERED_BLOCK in refusal(disk, disk.keys.keyring())


def test_inspection_reads_past_a_damaged_segment_block() -> None:
    disk = filled_disk()
    disk.put(SEGMENT, flipped(disk.content(SEGMENT), 80))
    recovered = read_directory(disk, make_keyring(1))
    assert [each.message.body for each in stored_messages(disk, recovered, 1)] == [b"3"]


def test_a_block_copied_from_another_file_stops_the_startup() -> None:
    disk = filled_disk()
    moved = disk.content(journal_name(3))[FILE_HEADER_BYTES:]
    disk.put(journal_name(2), with_valid_crcs(disk.content(journal_name(2)) + moved))
    assert TAMPERED_BLOCK in refusal(disk, make_keyring(1))


def test_a_snapshot_with_a_forged_sequence_number_stops_the_startup() -> None:
    disk = filled_disk()
    content = bytearray(disk.content(SNAPSHOT_NAME))
    content[19] += 1
    disk.put(SNAPSHOT_NAME, with_valid_crcs(bytes(content)))
    assert TAMPERED_BLOCK in refusal(disk, make_keyring(1))


def test_blocks_after_a_damaged_key_id_are_recovered() -> None:
    disk = filled_disk()
    content = bytearray(disk.content(journal_name(2)))
    content[27] ^= 1
    disk.put(journal_name(2), bytes(content))
    assert bodies(read_directory(disk, make_keyring(1))) == {2: [b"secret one", b"secret two"]}


def test_inspection_finds_a_tampered_segment_only_with_the_key() -> None:
    disk = filled_disk()
    disk.put(SEGMENT, tampered(disk.content(SEGMENT), 1))
    (problem,) = inspect_directory(disk, make_keyring(1)).problems
    assert (problem.file, problem.description) == (SEGMENT, TAMPERED_BLOCK)
    report = inspect_directory(disk)
    assert (report.is_checksums_only, report.problems, report.refusal) == (True, [], "")


@pytest.mark.parametrize("name", [SNAPSHOT_NAME, journal_name(2), SEGMENT])
def test_inspection_finds_damage_without_the_key(name: str) -> None:
    disk = filled_disk()
    content = bytearray(disk.content(name))
    content[80] ^= 1
    disk.put(name, bytes(content))
    assert name in [problem.file for problem in inspect_directory(disk).problems]
