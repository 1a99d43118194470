"""An in-memory node that accepts OAuth 2 tokens, and clients that use them."""

from pamqp.commands import Connection

from tests.support.auth.provider import Issuer
from tests.support.peer import Peer
from tests.support.transports import WALL_AT_ZERO, NodeBroker


class TokenNode(NodeBroker):
    """A node that trusts `issuer`."""

    def __init__(self):
        super().__init__()
        self.issuer = Issuer(lambda: WALL_AT_ZERO + self.now)
        self.issuer.trust_on(self.node.broker)


def log_in(node, token, address="127.0.0.1"):
    peer = Peer(node.transport(address))
    peer.handshake("guest", token)
    return peer


def renew(peer, token):
    peer.send(0, Connection.UpdateSecret(token, "renewal"))
    peer.expect(Connection.UpdateSecretOk)
