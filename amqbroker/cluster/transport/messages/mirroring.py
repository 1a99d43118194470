"""The messages with which a leader updates its mirrors, and reports which are in sync."""

from typing import final

from mypy_extensions import i64

from amqbroker.cluster.transport.packing import Packer, Unpacker, pack_integers


@final
class DeliveryCount:
    """The new delivery count of a message."""

    def __init__(self, queue_id: i64, priority: i64, index: i64, count: i64) -> None:
        self.queue_id = queue_id
        self.priority = priority
        self.index = index
        self.count = count

    def pack(self) -> bytes:
        return pack_integers(self.queue_id, self.priority, self.index, self.count)

    @staticmethod
    def read(unpacker: Unpacker) -> DeliveryCount:
        return DeliveryCount(
            unpacker.number(), unpacker.number(), unpacker.number(), unpacker.number()
        )


@final
class CatchUpLimit:
    """Announces that the missing messages below `missing_until` follow in order; 0 if none."""

    def __init__(self, queue_id: i64, priority: i64, missing_until: i64, next_index: i64) -> None:
        self.queue_id = queue_id
        self.priority = priority
        self.missing_until = missing_until
        self.next_index = next_index

    def pack(self) -> bytes:
        return pack_integers(self.queue_id, self.priority, self.missing_until, self.next_index)

    @staticmethod
    def read(unpacker: Unpacker) -> CatchUpLimit:
        return CatchUpLimit(
            unpacker.number(), unpacker.number(), unpacker.number(), unpacker.number()
        )


@final
class DeduplicationIds:
    """Records of queues/deduplication/cache.py. With `begins_copy`, all the leader's ids follow."""

    def __init__(self, queue_id: i64, records: bytes, begins_copy: bool = False) -> None:
        self.queue_id = queue_id
        self.records = records
        self.begins_copy = begins_copy

    def pack(self) -> bytes:
        packer = Packer()
        packer.number(self.queue_id)
        packer.blob(self.records)
        packer.numbers([1] if self.begins_copy else [])
        return packer.take()

    @staticmethod
    def read(unpacker: Unpacker) -> DeduplicationIds:
        queue_id, records = unpacker.number(), unpacker.blob()
        return DeduplicationIds(queue_id, records, unpacker.has_more() and unpacker.number() != 0)


@final
class LastPublishes:
    """The last publish number of each source. It begins a catch-up, and ends it if complete."""

    def __init__(self, queue_id: i64, numbers: dict[int, int], *, is_complete: bool) -> None:
        self.queue_id = queue_id
        self.numbers = numbers
        self.is_complete = is_complete

    def pack(self) -> bytes:
        packer = Packer()
        packer.numbers([self.queue_id, int(self.is_complete)])
        for source, number in self.numbers.items():
            packer.numbers([source, number])
        return packer.take()

    @staticmethod
    def read(unpacker: Unpacker) -> LastPublishes:
        queue_id, flag = unpacker.pair()
        return LastPublishes(queue_id, dict(unpacker.remaining_pairs()), is_complete=flag != 0)


@final
class InSyncProposal:
    """The in-sync set and the standbys that a leader wants to follow this version of the queue's
    placement. An empty id precedes any standbys.
    """

    def __init__(self, queue_id: i64, version: i64, in_sync: list[str], standby: list[str]) -> None:
        self.queue_id = queue_id
        self.version = version
        self.in_sync = in_sync
        self.standby = standby

    def pack(self) -> bytes:
        packer = Packer()
        packer.numbers([self.queue_id, self.version])
        for node in [*self.in_sync, "", *self.standby] if self.standby else self.in_sync:
            packer.text(node)
        return packer.take()

    @staticmethod
    def read(unpacker: Unpacker) -> InSyncProposal:
        proposal = InSyncProposal(unpacker.number(), unpacker.number(), [], [])
        nodes = proposal.in_sync
        while unpacker.has_more():
            if node := unpacker.text():
                nodes.append(node)
            else:
                nodes = proposal.standby
        return proposal
