"""The cryptographic construction, checked against its specification in encryption.md."""

import hmac

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from amqbroker.store.format.records import FILE_HEADER_BYTES, journal_name
from tests.support.store.filled import filled_disk
from tests.support.store.keys import blocks_of, make_key


def test_a_journal_block_decrypts_with_the_documented_construction() -> None:
    key, name = make_key(1), journal_name(2)
    content = filled_disk().content(name)
    assert (
        content[24 : FILE_HEADER_BYTES - 4] == hmac.digest(key, b"amqbroker key id", "sha256")[:4]
    )
    at, start, end = blocks_of(content)[0]
    salt, nonce = content[start : start + 16], content[start + 16 : start + 28]
    data_key = hmac.digest(hmac.digest(salt, key, "sha256"), b"amqbroker data key\x01", "sha256")
    associated = content[at : start - 8] + name.encode()
    assert b"secret one" in AESGCM(data_key).decrypt(nonce, content[start + 28 : end], associated)
