"""The four messages that share the type QUEUE_STATE."""

from typing import Final, final

from amqbroker.cluster.transport.packing import Packer, Unpacker, pack_integers

# In place of a queue id, this introduces a report (cluster/replication/horizon_reports.py).
_REPORT: Final = 0


@final
class StateRecord:
    """A leader's state record (queues/stored_state.py) for a mirror. Empty data deletes it."""

    def __init__(self, queue_id: int, name: str, data: bytes) -> None:
        self.queue_id = queue_id
        self.name = name
        self.data = data

    def pack(self) -> bytes:
        packer = Packer()
        packer.number(self.queue_id)
        packer.text(self.name)
        packer.blob(self.data)
        return packer.take()


@final
class SyncRequest:
    """Asks a mirror to sync a queue's state records."""

    def __init__(self, queue_id: int) -> None:
        self.queue_id = queue_id

    def pack(self) -> bytes:
        return StateRecord(self.queue_id, "", b"").pack()


@final
class HorizonReport:
    """A replica's horizon of the previous term, for the queue's new leader."""

    def __init__(self, record: StateRecord) -> None:
        self.record = record

    def pack(self) -> bytes:
        return pack_integers(_REPORT) + self.record.pack()


@final
class SealRevoked:
    """Reports that the sender's next run will trust no horizon."""

    def pack(self) -> bytes:
        return pack_integers(_REPORT)


def read(unpacker: Unpacker) -> StateRecord | SyncRequest | HorizonReport | SealRevoked:
    queue_id = unpacker.number()
    if queue_id != _REPORT:
        name = unpacker.text()
        return StateRecord(queue_id, name, unpacker.blob()) if name else SyncRequest(queue_id)
    if unpacker.has_more():
        return HorizonReport(StateRecord(unpacker.number(), unpacker.text(), unpacker.blob()))
    return SealRevoked()
