"""Encrypting, decrypting and rekeying a copy of a data directory.

tests/cli/test_convert.py covers the command.
"""

from contextlib import suppress

import pytest

from amqbroker.errors import DiskError
from amqbroker.store.directory import read_directory
from amqbroker.store.encryption.keyring import TAMPERED_BLOCK, Keyring
from amqbroker.store.format.features import ENCRYPTION, STREAMS
from amqbroker.store.format.records import journal_name
from amqbroker.store.recovery.inspect import inspect_directory, stored_messages
from tests.store.crash_run import Run
from tests.store.encryption.converting import converted
from tests.support.store.fake_disk import FakeDisk, contents
from tests.support.store.filled import SEGMENT, filled_disk
from tests.support.store.journal import Store
from tests.support.store.keys import make_keyring, tampered


def state_of(disk: FakeDisk, keyring: Keyring | None) -> object:
    recovered = read_directory(disk, keyring)
    messages = [
        (queue_id, each.index, each.message.body, each.redelivered)
        for queue_id in recovered.next_index
        for each in stored_messages(disk, recovered, queue_id)
    ]
    assert recovered.problems == []
    return messages, recovered.definitions, recovered.next_index, recovered.clean


def test_encrypting_rekeying_and_decrypting_restores_every_byte() -> None:
    plain = filled_disk(is_encrypted=False)
    encrypted = converted(plain, None, make_keyring(1))
    assert not any(b"secret" in data for data in contents(encrypted).values())
    rekeyed = converted(encrypted, make_keyring(2, 1), make_keyring(2, 1))
    assert contents(converted(rekeyed, make_keyring(2), None)) == contents(plain)


@pytest.mark.parametrize("call", range(3, 260, 9))
def test_a_conversion_after_a_crash_recovers_the_same_state(call: int) -> None:
    disk = FakeDisk(is_encrypted=call % 2 == 0)
    disk.fail_at_call = call
    with suppress(DiskError):
        Run(disk).all()
    disk.crash(kept_bytes=30, kept_changes=1)
    old, new = disk.keys.keyring(), None if call % 4 == 0 else make_keyring(99)
    copy = converted(disk, old, new)
    assert state_of(copy, new) == state_of(disk, old)
    findings = [str(each) for each in inspect_directory(copy, new).problems]
    assert findings == [str(each) for each in inspect_directory(disk, old).problems]


def test_a_conversion_keeps_the_other_feature_flags() -> None:
    store = Store(filled_disk())
    store.journal.require_feature(STREAMS)
    store.journal.define(b"stream", b"definition")
    store.commit()
    assert read_directory(store.disk, make_keyring(1)).features == ENCRYPTION | STREAMS
    assert read_directory(converted(store.disk, make_keyring(1), None)).features == STREAMS


@pytest.mark.parametrize("name", [SEGMENT, journal_name(2)])
def test_damaged_or_tampered_data_is_not_converted(name: str) -> None:
    disk = filled_disk()
    content = disk.content(name)
    for changed, reason in (
        (tampered(content), TAMPERED_BLOCK),
        (content[:-1] + bytes([content[-1] ^ 1]), "damaged"),
        (content[:-1], "truncated|incomplete"),
    ):
        disk.put(name, changed)
        with pytest.raises(DiskError, match=f"{name}, offset .*({reason})"):
            converted(disk, make_keyring(1), None)
