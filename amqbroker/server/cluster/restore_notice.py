"""The value that `amqbroker restore` stores in ZooKeeper in place of the register.

No release takes it for a register or for an empty ZooKeeper, so no node serves or creates a
cluster. The restored node replaces it with a register, which takes over the list of superseded
nodes. Each of those moves its data aside when it reads that register, and joins as an empty node.
"""

import json
from contextlib import suppress
from typing import NamedTuple


class RestoreNotice(NamedTuple):
    node_id: str
    node_name: str
    superseded: list[str]

    def encode(self) -> bytes:
        return json.dumps({"format": "restore", **self._asdict()}).encode()


def read_notice(data: bytes) -> RestoreNotice | None:
    with suppress(ValueError, TypeError):
        match json.loads(data):
            case {"node_id": str(node), "node_name": str(name), "superseded": list(ids)}:
                return RestoreNotice(node, name, ids)
            case _:
                pass
    return None
