"""The parameters with which a node writes new files."""

from typing import final

from amqbroker.store.encryption.keyring import FileCipher, Keyring
from amqbroker.store.format.features import ENCRYPTION
from amqbroker.store.format.records import file_header, journal_name


@final
class FileFormat:
    """The seed, feature flags and keys of new files. With keys, the seed names the first key.

    An instance never changes. The journal starts a new file whenever it gets a new instance.
    """

    def __init__(self, seed: bytes, features: int, keyring: Keyring | None) -> None:
        self.seed = seed if keyring is None else keyring.seed_from(seed)
        self.features = features & ~ENCRYPTION if keyring is None else features | ENCRYPTION
        self.keyring = keyring

    def with_feature(self, feature: int) -> FileFormat:
        return FileFormat(self.seed, self.features | feature, self.keyring)

    def with_current_key(self) -> FileFormat:
        return FileFormat(self.seed, self.features, self.keyring)

    def journal_cipher(self, number: int) -> FileCipher | None:
        """Return the cipher for a journal file, or None if the directory is not encrypted."""
        return None if self.keyring is None else FileCipher(self.keyring, journal_name(number))

    def header(self, magic: bytes, number: int) -> bytes:
        """Encode the header of a journal file or snapshot."""
        return file_header(magic, number, self.seed, self.features)
