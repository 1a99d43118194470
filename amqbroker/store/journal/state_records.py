"""The named records that hold the state of queues (queues/stored_state.py).

They are node-local definitions, so snapshots include them and older releases ignore them. Unlike
other definitions, they are written like settled ranges: once, after a short delay, and without a
sync of their own. Only the last value before a batch is written, and none while the disk is full.

An older release keeps the records without updating them. To detect that, each journal file is
*stamped* with its own number. Every start begins a new file, so the records are out of date if the
newest file has no stamp. A second stamp likewise shows whether a release before 0.10 has run.

Horizons (queues/replication/horizon.py) go out of date with every run, even one that writes
nothing. A start therefore takes them out of the records, and deletes them with its first stamp.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.store.format.records import BlockWriter
from amqbroker.store.journal.local_records import LOCAL_KIND, local_key
from amqbroker.store.recovery.replay import Recovered

NAME_PREFIX: Final = b"state."
# The kind and the length of the name precede the name in a key.
NAME_OFFSET: Final = 2
_STAMP_KEYS: Final = (local_key("state-file"), local_key("priorities-file"))
HORIZON_PREFIX: Final = "horizon."
# In place of a queue id, for the records that a clean stop leaves for the next start.
WHOLE_NODE: Final = 0


@final
class StateRecords:
    """An index of the state records in `definitions`, and their unwritten changes."""

    def __init__(self, definitions: dict[bytes, bytes], recovered: Recovered) -> None:
        self._definitions = definitions
        # The values by queue id and name. Neither a value nor an inner dictionary is empty.
        self.by_queue: dict[int, dict[str, bytes]] = {}
        self._unwritten_keys: dict[bytes, None] = {}
        self._keys_in_flight: dict[bytes, None] = {}
        self._stamped_file: i64 = 0
        # The keys of out-of-date records. No file is stamped until their deletion is written.
        self._outdated_keys: list[bytes] = []
        # The valid horizons of the previous run, by queue id and name.
        self.recovered_horizons: dict[tuple[int, str], bytes] = {}
        # Whether the next run will ignore this run's horizons (store/horizon_seal.py).
        self.is_seal_revoked = False
        self.was_stopped_cleanly = recovered.clean
        stamp, release_stamp = [int(definitions.get(key, b"0")) for key in _STAMP_KEYS]
        is_current = stamp >= recovered.newest_written_file()
        self.has_older_release_run = release_stamp < recovered.newest_written_file()
        # Whether files need stamps even without records, because a queue has default priorities.
        self.is_release_stamped = False
        has_run_since = any(file.number > stamp for file in recovered.files)
        trusts_horizons = recovered.is_sealed and not (has_run_since or recovered.problems)
        for key, value in definitions.items():
            if key[:1] == LOCAL_KIND and key.startswith(NAME_PREFIX, NAME_OFFSET):
                _, queue_id, name = key[NAME_OFFSET:].decode().split(".", 2)
                if name.startswith(HORIZON_PREFIX):
                    self._outdated_keys.append(key)
                    if trusts_horizons:
                        self.recovered_horizons[(int(queue_id), name)] = value
                elif is_current:
                    self.by_queue.setdefault(int(queue_id), {})[name] = value
                else:
                    self._outdated_keys.append(key)
        for key in self._outdated_keys:
            del definitions[key]

    def get(self, queue_id: int, name: str) -> bytes:
        """Return a record's value, which is empty if there is no such record."""
        records = self.by_queue.get(queue_id)
        return b"" if records is None else records.get(name, b"")

    def put(self, queue_id: int, name: str, value: bytes) -> bool:
        """Replace a record, or delete it if `value` is empty. Return whether it has changed."""
        if value == self.get(queue_id, name):
            return False
        key = local_key(f"state.{queue_id}.{name}")
        records = self.by_queue.setdefault(queue_id, {})
        if value:
            records[name] = self._definitions[key] = value
        else:
            del records[name]
            del self._definitions[key]
            if not records:
                del self.by_queue[queue_id]
        self._unwritten_keys[key] = None
        return True

    def begin_batch(self, writer: BlockWriter, file_number: i64) -> None:
        """Have the batch's first block, if it gets one, stamp a file that needs it."""
        if self._keys_in_flight:
            self._keys_in_flight = {}
        if self._lacks_stamps(file_number):
            # Some of the outdated keys may be in use again.
            riders = [(key, self._definitions.get(key)) for key in self._outdated_keys]
            riders.extend([(key, str(file_number).encode()) for key in _STAMP_KEYS])
            writer.riders = riders

    def _lacks_stamps(self, file_number: i64) -> bool:
        is_needed = self.is_release_stamped or len(self.by_queue) > 0
        return is_needed and self._stamped_file != file_number

    def encode(self, writer: BlockWriter) -> None:
        """Encode the unwritten changes."""
        if not self._unwritten_keys:
            return
        self._keys_in_flight, self._unwritten_keys = self._unwritten_keys, {}
        for key in self._keys_in_flight:
            writer.change(key, self._definitions.get(key))

    def blocks_taken(self, file_number: i64) -> None:
        """Note that the batch has at least one block."""
        if self._lacks_stamps(file_number):
            self._stamped_file = file_number
            for key in _STAMP_KEYS:
                self._definitions[key] = str(file_number).encode()

    def batch_written(self) -> None:
        if self._outdated_keys and self._stamped_file != 0:
            self._outdated_keys = []

    def roll_back(self) -> None:
        """Make the changes of a batch that the disk has refused pending again."""
        self._unwritten_keys.update(self._keys_in_flight)
        self._stamped_file = 0
