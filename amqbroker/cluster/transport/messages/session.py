"""SESSION, which opens a remote session (cluster/clients/remote_sessions.py)."""

from __future__ import annotations

from typing import final

from amqbroker.cluster.transport.packing import Packer, Unpacker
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
        return packer.take()

    @staticmethod
    def read(unpacker: Unpacker) -> OpenSession:
        client_id, name, host = unpacker.number(), unpacker.text(), unpacker.text()
        session = OpenSession(client_id, name, host, user=unpacker.text(), vhost=unpacker.text())
        if unpacker.has_more():
            session.properties = {key: unpacker.text() for key in SHARED_CLIENT_PROPERTIES}
            session.consumer_cancel_notify = unpacker.text() == ""
        return session
