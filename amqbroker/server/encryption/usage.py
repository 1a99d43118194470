"""Finds the encryption keys that a running broker still needs."""

from amqbroker.core.broker import Broker
from amqbroker.store.encryption.keyring import key_id_in


def keys_in_memory(broker: Broker) -> set[str]:
    """Return the keys of the files in use, some of which may not be on disk yet."""
    journal = broker.journal
    formats = [journal.format, *(file.format for file in journal.files_by_number.values())]
    seeds = {each.seed for each in formats if each is not None}
    for line in broker.all_lines():
        if line.backlog is not None:
            seeds.update(segment.seed for segment in line.backlog.segments)
    return set(map(key_id_in, seeds))
