"""The messages that open and control a remote session (cluster/clients/session_messages.py)."""

from typing import final

from amqbroker.cluster.transport.packing import Packer, Unpacker, pack_integers
from amqbroker.sessions.remote.prefetch_credit import Grant
from amqbroker.wire.handshake import SHARED_CLIENT_PROPERTIES, ClientHello, string_field


@final
class OpenSession:
    """A client that the sender has authenticated. `user` is its `User.qualified_name`."""

    def __init__(self, client_id: int, name: str, host: str, user: str, vhost: str) -> None:
        self.client_id = client_id
        self.name = name
        self.host = host
        self.user = user
        self.vhost = vhost
        # Empty for a client inside the broker, which has made no handshake.
        self.properties: dict[str, str] = {}
        self.consumer_cancel_notify = True
        # `Client.own_queue`. Only sent once no node runs 0.11.
        self.own_queue = ""

    def describe_client(self, hello: ClientHello) -> None:
        for key in SHARED_CLIENT_PROPERTIES:
            self.properties[key] = string_field(hello.properties, key)
        self.consumer_cancel_notify = hello.consumer_cancel_notify

    def pack(self) -> bytes:
        packer = Packer()
        packer.number(self.client_id)
        for text in [self.name, self.host, self.user, self.vhost, *self.properties.values()]:
            packer.text(text)
        if self.properties:
            packer.text("" if self.consumer_cancel_notify else "no cancel")
            if self.own_queue:
                packer.text(self.own_queue)
        return packer.take()

    @staticmethod
    def read(unpacker: Unpacker) -> OpenSession:
        client_id, name, host = unpacker.number(), unpacker.text(), unpacker.text()
        session = OpenSession(client_id, name, host, user=unpacker.text(), vhost=unpacker.text())
        if unpacker.has_more():
            session.properties = {key: unpacker.text() for key in SHARED_CLIENT_PROPERTIES}
            session.consumer_cancel_notify = unpacker.text() == ""
            session.own_queue = unpacker.text() if unpacker.has_more() else ""
        return session


@final
class PrefetchGrant:
    """Grants or recalls the prefetch credit of a client's channel."""

    def __init__(self, client_id: int, grant: Grant) -> None:
        self.client_id = client_id
        self.grant = grant

    def pack(self) -> bytes:
        grant = self.grant
        return pack_integers(
            self.client_id, grant.channel, grant.amount, grant.mode, grant.elsewhere
        )

    @staticmethod
    def read(unpacker: Unpacker) -> PrefetchGrant:
        client_id, channel = unpacker.pair()
        grant = Grant(channel, unpacker.number(), unpacker.number(), unpacker.number())
        return PrefetchGrant(client_id, grant)


@final
class Revocation:
    """Revokes deliveries (sessions/remote/revoked.py), each a tag, a line id and an index."""

    def __init__(self, client_id: int, channel: int, queue_id: int, term: int) -> None:
        self.client_id = client_id
        self.channel = channel
        self.queue_id = queue_id
        self.term = term
        self.deliveries: list[tuple[int, int, int]] = []

    def pack(self) -> bytes:
        packer = Packer()
        packer.numbers([self.client_id, self.channel, self.queue_id, self.term])
        for tag, line_id, index in self.deliveries:
            packer.numbers([tag, line_id, index])
        return packer.take()

    @staticmethod
    def read(unpacker: Unpacker) -> Revocation:
        client_id, channel = unpacker.pair()
        found = Revocation(client_id, channel, unpacker.number(), unpacker.number())
        while unpacker.has_more():
            found.deliveries.append((unpacker.number(), unpacker.number(), unpacker.number()))
        return found
