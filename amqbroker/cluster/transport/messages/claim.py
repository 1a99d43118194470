"""CLAIM, which reports a client's consumer and deliveries to a leader (claims.py)."""

from typing import Final, final

from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.core.definitions import encoding
from amqbroker.exchanges.base import Table
from amqbroker.queues.progress import Progress
from amqbroker.queues.streams.public import name_of
from amqbroker.wire.tables import decode_table

# Flags for the optional parts.
HAS_CONSUMER: Final = 1
HAS_GROUP_KEYS: Final = 2
HAS_PROGRESS: Final = 4
HAS_ETAS: Final = 8
HAS_OFFSETS: Final = 16


@final
class RemoteClaim:
    """What a channel on `node` has from one queue. A message's key is its line id and index."""

    def __init__(self, node: str, queue_id: int, term: int, client_id: int, number: int) -> None:
        self.node = node
        self.queue_id = queue_id
        self.term = term
        self.client_id = client_id
        self.channel_number = number
        # None for the deliveries of basic.get, and of a cancelled consumer.
        self.consumer_tag: str | None = None
        self.no_ack = False
        self.exclusive = False
        self.priority = 0
        self.prefetch = 0
        self.arguments: Table = {}
        # For a stream's consumer. Only a named one has `held_offsets`.
        self.progress: Progress | None = None
        self.held_offsets: list[int] | None = None
        self.message_keys: list[tuple[int, int]] = []
        self.has_group_keys = False
        self.group_keys: dict[tuple[int, int], bytes] = {}
        self.has_etas = False
        self.etas_ms: dict[tuple[int, int], int] = {}

    def pack(self) -> bytes:
        packer, progress = Packer(), self.progress
        packer.numbers([self.queue_id, self.term, self.client_id, self.channel_number])
        packer.number(
            (0 if self.consumer_tag is None else HAS_CONSUMER)
            + (HAS_GROUP_KEYS if self.has_group_keys else 0)
            + (HAS_ETAS if self.has_etas else 0)
            + (0 if progress is None else HAS_PROGRESS)
            + (0 if self.held_offsets is None else HAS_OFFSETS)
        )
        if self.consumer_tag is not None:
            packer.text(self.consumer_tag)
            packer.numbers([int(self.no_ack), int(self.exclusive), self.priority, self.prefetch])
            packer.blob(encoding.encode(self.arguments))
        if progress is not None:
            packer.numbers([progress.resume_offset(), progress.next_offset, progress.since_ms])
            packer.number(int(progress.is_active))
            if self.held_offsets is not None:
                for offsets in (progress.unsettled(), self.held_offsets):
                    packer.numbers([len(offsets), *offsets])
        for key in self.message_keys:
            packer.number(key[0])
            packer.number(key[1])
            if self.has_group_keys:
                packer.blob(self.group_keys[key])
            if self.has_etas:
                packer.number(self.etas_ms[key])
        return packer.take()

    @staticmethod
    def read(node: str, unpacker: Unpacker) -> RemoteClaim:
        queue_id, term, client_id = unpacker.number(), unpacker.number(), unpacker.number()
        claim = RemoteClaim(node, queue_id, term, client_id, unpacker.number())
        parts = unpacker.number()
        claim.has_group_keys, claim.has_etas = parts & HAS_GROUP_KEYS != 0, parts & HAS_ETAS != 0
        if parts & HAS_CONSUMER:
            claim.consumer_tag = unpacker.text()
            claim.no_ack, claim.exclusive = unpacker.number() != 0, unpacker.number() != 0
            claim.priority, claim.prefetch = unpacker.number(), unpacker.number()
            claim.arguments = dict(decode_table(unpacker.blob(), 0))
        if parts & HAS_PROGRESS:
            claim.progress = _read_progress(unpacker, claim.arguments)
        if claim.progress is not None and parts & HAS_OFFSETS:
            for _ in range(unpacker.number()):
                claim.progress.delivered(unpacker.number())
            claim.held_offsets = [unpacker.number() for _ in range(unpacker.number())]
        while unpacker.has_more():
            key = unpacker.pair()
            claim.message_keys.append(key)
            if claim.has_group_keys:
                claim.group_keys[key] = unpacker.blob()
            if claim.has_etas:
                claim.etas_ms[key] = unpacker.number()
        return claim


def _read_progress(unpacker: Unpacker, arguments: Table) -> Progress:
    """Decode the position of a stream's consumer in a CLAIM message."""
    resume_offset, next_offset = unpacker.number(), unpacker.number()
    progress = Progress(next_offset, unpacker.number(), name_of(arguments) != "")
    if resume_offset < next_offset:
        progress.delivered(resume_offset)
    progress.is_active = unpacker.number() != 0
    return progress
