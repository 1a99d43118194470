"""Changes the encryption keys of a running broker, as part of a reload."""

import logging
from pathlib import Path
from typing import final

from anyio import to_thread

from amqbroker.commands.registry import BAD_DATA
from amqbroker.config.model import Encryption
from amqbroker.core.broker import Broker
from amqbroker.errors import DiskError
from amqbroker.history.files import history_bytes_by_key
from amqbroker.management.errors import REFUSED, ManagementError
from amqbroker.server.encryption.keys import KeySourceError, load_keys
from amqbroker.server.encryption.usage import keys_in_memory
from amqbroker.store.encryption.keyring import key_id
from amqbroker.store.io.files import DataDirectory

logger = logging.getLogger("amqbroker")


@final
class KeyRotation:
    """Replaces a broker's keys in two steps, so that a reload can still be refused in between."""

    def __init__(self, broker: Broker, directory: DataDirectory) -> None:
        self._broker = broker
        self._directory = directory

    async def prepare(self, encryption: Encryption) -> list[bytes]:
        """Load the keys, and check that they cover all stored data. Raises ManagementError."""
        data_dir = Path(self._broker.config.data_dir)
        try:
            keys = await to_thread.run_sync(load_keys, encryption, data_dir, abandon_on_cancel=True)
        except KeySourceError as error:
            raise ManagementError(BAD_DATA, str(error)) from None
        keyring = self._broker.journal.format.keyring
        if bool(keys) != (keyring is not None):
            raise ManagementError(
                REFUSED,
                "encryption cannot be turned on or off while the broker runs: stop the broker, and"
                " use `amqbroker journal convert --in-place`",
            )
        if keyring is not None:
            await self._check_unused(set(keyring.key_ids) - set(map(key_id, keys)))
        return keys

    def apply(self, keys: list[bytes], encryption: Encryption) -> bool:
        """Start using the keys that `prepare` returned. Return whether they have changed."""
        journal = self._broker.journal
        keyring = journal.format.keyring
        if keyring is None:
            return False
        keyring.set_damage_policy(encryption.on_damage)
        if list(map(key_id, keys)) == keyring.key_ids:
            return False
        old_id = keyring.key_ids[0]
        keyring.replace_keys(keys)
        if keyring.key_ids[0] != old_id:
            journal.rotate_key()
            logger.info("new data is encrypted with key %s, not %s", keyring.key_ids[0], old_id)
        return True

    async def _check_unused(self, removed: set[str]) -> None:
        if not removed:
            return
        # Check memory first: a file that is about to be written moves from there to the disk.
        needed = keys_in_memory(self._broker)
        try:
            needed |= set(await self._directory.bytes_by_key(history_bytes_by_key))
        except DiskError as error:
            raise ManagementError(REFUSED, str(error)) from None
        if missing := sorted(removed & needed):
            raise ManagementError(
                REFUSED,
                f"stored data still needs key {', '.join(missing)}: list it after the new key until"
                " `amqbroker status` shows 0 bytes for it, or stop the broker and run `amqbroker"
                " journal convert --in-place`",
            )
