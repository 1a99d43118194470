"""HELLO, with which a node introduces itself to a peer (cluster/member.py)."""

from typing import Final, final

from amqbroker.cluster.transport.packing import Packer, Unpacker

# The inter-node protocol version. Nodes with a different version are refused.
PROTOCOL: Final = 1


@final
class Hello:
    """The sender's identity and state. Only the first two fields are the same in every protocol."""

    def __init__(self, protocol: int, version: str) -> None:
        self.protocol = protocol
        self.version = version
        self.cluster_id = ""
        self.name = ""
        self.address = ""
        self.incarnation = 0
        self.wall_ms = 0
        self.epoch = 0
        # Versions of the definitions, each an epoch and a number.
        self.stored = (0, 0)
        self.applied = (0, 0)
        self.has_definitions = False
        self.former_ids: list[str] = []

    def pack(self) -> bytes:
        packer = Packer()
        packer.number(self.protocol)
        for text in (self.version, self.cluster_id, self.name, self.address):
            packer.text(text)
        packer.numbers([self.incarnation, self.wall_ms, self.epoch, *self.stored, *self.applied])
        packer.number(int(self.has_definitions))
        for former_id in self.former_ids:
            packer.text(former_id)
        return packer.take()

    @staticmethod
    def read(unpacker: Unpacker) -> Hello:
        hello = Hello(unpacker.number(), unpacker.text())
        if hello.protocol != PROTOCOL:
            return hello
        hello.cluster_id = unpacker.text()
        hello.name, hello.address = unpacker.text(), unpacker.text()
        hello.incarnation, hello.wall_ms = unpacker.number(), unpacker.number()
        hello.epoch = unpacker.number()
        hello.stored, hello.applied = unpacker.pair(), unpacker.pair()
        # The oldest releases stop here, and must be told why they are refused.
        hello.has_definitions = unpacker.has_more() and unpacker.number() == 1
        while unpacker.has_more():
            hello.former_ids.append(unpacker.text())
        return hello
