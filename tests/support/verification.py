"""A node with every kind of file, and ways to corrupt them, for tests of verification."""

from random import Random

import msgspec

from amqbroker.core.recovery.verification import PASS_INTERVAL_S
from amqbroker.errors import DiskError
from amqbroker.store.format.mark import MARK_NAME
from amqbroker.store.format.records import SNAPSHOT_COPY_NAME, SNAPSHOT_NAME, journal_number
from tests.support.disk_nodes import PowerCutNode
from tests.support.messages import PERSISTENT
from tests.support.node import core

BODIES = [b"%03d" % number * 20 for number in range(40)]
FOUND_S = PASS_INTERVAL_S + 1
FAULTS = {
    "flipped bit": lambda data: data[:40] + bytes([data[40] ^ 4]) + data[41:],
    "zeroed block": lambda data: data[:33] + bytes(30) + data[63:],
    "truncation": lambda data: data[:50],
    "deletion": lambda data: None,
}


class VerifiedNode(PowerCutNode):
    """A node with several journal files, a snapshot, and `BODIES` in the queue `q`."""

    def __init__(self, *, pages=False, is_encrypted=False):
        # The number of reads that fail, by file.
        self.read_errors = {}
        super().__init__(Random(1), (2_000,), is_encrypted=is_encrypted)
        self.disk, broker = self.folder.disk, core(self.node)
        self.damage = broker.context.damage
        broker.memory.bytes_max = 0 if pages else 1 << 30
        broker.memory.outbox.messages_max = 100
        broker.journal.compaction_policy.sparse_divisor = 1 << 20
        self.ch = self.channel()
        self.ch.declare_queue("q", durable=True)
        broker.journal.replace_files()
        self.run()
        for body in BODIES:
            self.ch.fill("q", body, properties=PERSISTENT)
        self.advance(FOUND_S)

    def _read(self, request):
        try:
            if self.read_errors.get(request.name):
                self.read_errors[request.name] -= 1
                raise DiskError(f"cannot read {request.name}: Input/output error")
            data = self.folder.read_at(request.name, request.offset, request.length)
        except DiskError as error:
            self.node.messages_read(request, None, str(error), self.now)
        else:
            self.node.messages_read(request, data, "", self.now)

    def file_name(self, kind):
        names = self.disk.names()
        if kind == "segment":
            return self.queue("q").line.backlog.segments[-1].name
        journals = [name for name in names if journal_number(name) is not None]
        assert kind != "oldest" or len(journals) > 1
        by_kind = {"oldest": journals[0], "current": journals[-1]}
        return {
            **by_kind,
            "snapshot": SNAPSHOT_NAME,
            "copy": SNAPSHOT_COPY_NAME,
            "mark": MARK_NAME,
        }[kind]

    def spoil(self, name, fault):
        data = FAULTS[fault](self.disk.content(name))
        if data is None:
            self.disk.delete(name)
        else:
            self.disk.put(name, data)

    def set_rate(self, rate):
        config = core(self.node).config
        store = msgspec.structs.replace(config.store, verify_bytes_per_second=rate)
        self.node.reconfigure(msgspec.structs.replace(config, store=store), self.now)

    def bodies_after_power_cut(self):
        """Return the recovered bodies. Recovery must find no damage."""
        self.disk.crash()
        self.restart(clean=False)
        return self.channel().get_bodies("q")
