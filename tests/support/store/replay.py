"""Recovery from bytes, without a disk."""

from amqbroker.store.recovery.replay import Recovery


def recover_from_bytes(snapshot, files, keyring=None):
    """Recover the state from an optional snapshot and journal files, given oldest first."""
    recovery = Recovery(keyring)
    if snapshot is not None:
        recovery.add_snapshot(snapshot)
    for number, data in files:
        recovery.add_file(number, data, number == files[-1][0])
    return recovery.finish()
