"""Decides which id a node has when it starts.

The id is stored twice: in the file `node.id`, which has no checksum, and in a journal record. A
node keeps its id if either is damaged. A directory without the file becomes a new node, because
that is how a restored backup or a cloned disk is told apart from the original.
"""

import re
from typing import Final

from amqbroker.cluster.membership.register import Member, Register
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.store.journal.local_records import local_key
from amqbroker.store.recovery.replay import Recovered

# The name of the node-local record that lists the ids this data directory has had, newest first.
IDS_RECORD: Final = "cluster.ids"
ID_PATTERN: Final = "[0-9a-f]{32}"
# Two random ids differ in 30 of their 32 digits on average, and in practice never in this few.
DAMAGED_DIGITS_MAX: Final = 12


def choose_node_id(id_file: bytes | None, recovered: Recovered, new_id: str) -> str:
    """Return the node's id. `id_file` is the content of `node.id`, or None if there is no file."""
    if id_file is None:
        return new_id
    found = id_file.decode("ascii", "replace").strip()
    record = recovered.definitions.get(local_key(IDS_RECORD))
    if not record:
        return found if found.isalnum() else new_id
    recorded = Unpacker(record).text()
    return found if _is_another_id(found, recorded) else recorded


def _is_another_id(found: str, recorded: str) -> bool:
    """Return whether `found` is an id that the journal has not recorded yet, and not damage."""
    if re.fullmatch(ID_PATTERN, found) is None:
        return False
    same = sum(1 for at, digit in enumerate(found) if recorded[at : at + 1] == digit)
    return len(found) - same > DAMAGED_DIGITS_MAX


def later_ids(me: Member, former: list[str], saved: Register, current: Register) -> list[str]:
    """Return the ids that a restored node had after its backup was taken.

    The backup cannot list them, so they are found by the node's name, if it has kept that name.
    """
    has_kept_name = any(each.id in former and each.name == me.name for each in saved.known_nodes())
    if current.lists_node(me.id) or not has_kept_name:
        return []
    namesakes = [each.id for each in current.known_nodes() if each.name == me.name]
    return [each for each in namesakes if each not in former]


def encode_ids(ids: list[str]) -> bytes:
    """Encode a list of node ids for IDS_RECORD."""
    packer = Packer()
    for each in ids:
        packer.text(each)
    return packer.take()
