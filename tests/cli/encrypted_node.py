"""A node's configuration, key file and data directory, for the tests of the key commands."""

from pathlib import Path

from click.testing import CliRunner, Result

from amqbroker import cli
from amqbroker.config.encryption import parse_keys
from amqbroker.server.encryption.aes import AesPrimitives
from amqbroker.store.encryption.keyring import Keyring, key_id
from amqbroker.store.io.files import RealDisk, open_data_directory
from tests.support.process import broker_process
from tests.support.store.filled import filled_disk, stored_bodies
from tests.support.store.keys import make_key


class NodeFiles:
    """The files of one node. The key file starts with the given keys of `make_key`."""

    def __init__(self, folder: Path, *numbers: int) -> None:
        folder.mkdir(exist_ok=True)
        self.data, self.key_file = folder / "data", folder / "keys"
        self.retired = folder / "keys.retired"
        self._config = folder / "amqbroker.yaml"
        self._config.write_text(f"data_dir: {self.data}\nencryption: {{key_file: {self.key_file}}}")
        if numbers:
            self.key_file.touch(mode=0o600)
            self.key_file.write_text("".join(f"{make_key(each).hex()}\n" for each in numbers))

    def fill(self, *, is_encrypted: bool = True, path: Path | None = None) -> list[bytes]:
        """Store messages in the journal and in a segment, and return their bodies.

        If `is_encrypted`, the files are encrypted with test key 1.
        """
        disk, path = filled_disk(is_encrypted=is_encrypted), path or self.data
        (path / "queues").mkdir(parents=True)
        for name in disk.names():
            (path / name).write_bytes(disk.content(name))
        return stored_bodies(disk, disk.keys.keyring())

    def arguments(self, command: str) -> list[str]:
        return [*command.split(), "--config", str(self._config)]

    def run(self, command: str) -> Result:
        return CliRunner().invoke(cli.main, self.arguments(command), catch_exceptions=False)

    def keys(self) -> list[bytes]:
        return parse_keys(self.key_file.read_text())

    def key_ids(self) -> list[str]:
        return [key_id(key) for key in self.keys()]

    def recover(self, *, is_encrypted: bool = True) -> list[bytes]:
        """Open the data directory as a starting broker does, and return the message bodies."""
        keyring = Keyring(self.keys(), AesPrimitives()) if is_encrypted else None
        directory = open_data_directory(self.data, keyring=keyring)
        directory.close()
        return self.bodies(is_encrypted=is_encrypted)

    def bodies(self, *, is_encrypted: bool = True) -> list[bytes]:
        """Return the message bodies without changing any file."""
        keyring = Keyring(self.keys(), AesPrimitives()) if is_encrypted else None
        return stored_bodies(RealDisk(self.data), keyring)

    def broker(self, **settings: object):
        return broker_process(self.data, encryption={"key_file": str(self.key_file)}, **settings)
