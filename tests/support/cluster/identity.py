"""Builds the recovery result of a data directory that contains given node ids."""

from amqbroker.cluster.membership.node_id import IDS_RECORD
from amqbroker.cluster.transport.packing import Packer
from amqbroker.store.journal.local_records import local_key
from amqbroker.store.recovery.replay import Recovered


def recovered_with(*ids: str) -> Recovered:
    packer = Packer()
    for each in ids:
        packer.text(each)
    recovered = Recovered()
    recovered.definitions[local_key(IDS_RECORD)] = packer.take()
    return recovered
