"""Loads the secrets and certificates with which a node connects to its peers and to ZooKeeper."""

import ssl
from typing import Final, NamedTuple

from amqbroker.config import Cluster
from amqbroker.server.tls.certificates import (
    make_client_context,
    make_node_contexts,
    mutual_tls,
)
from amqbroker.server.tls.loaded import Certificates

# Advice for the X509_V_ERR codes that do not depend on which CAs the other nodes trust.
ADVICE_BY_VERIFY_CODE: Final = {
    9: "Check the clock",
    10: "Renew it, or its CA",
    26: "Its extended key usage must allow both serverAuth and clientAuth",
}


class PeerCredentials(NamedTuple):
    """The cluster's name, its accepted secrets (the current one first), and the TLS contexts."""

    cluster: str
    secrets: tuple[bytes, ...]
    peers: Certificates[tuple[ssl.SSLContext, ssl.SSLContext]] | None = None
    zookeeper: Certificates[ssl.SSLContext] | None = None

    @property
    def server_tls(self) -> ssl.SSLContext | None:
        """The context for connections from peers."""
        return None if self.peers is None else self.peers.context[0]

    @property
    def client_tls(self) -> ssl.SSLContext | None:
        """The context for connections to peers."""
        return None if self.peers is None else self.peers.context[1]


def load_credentials(cluster: Cluster) -> PeerCredentials:
    """Load the credentials for peers and for ZooKeeper. Raises TlsError."""
    previous = [cluster.previous_secret.encode()] if cluster.previous_secret else []
    secrets = (cluster.secret.encode(), *previous)
    peers = zookeeper = None
    if cluster.zookeeper.tls.ca_certificates:
        tls = mutual_tls(cluster.zookeeper.tls)
        zookeeper = Certificates("cluster.zookeeper.tls", tls, make_client_context)
    if cluster.tls.certificate:
        peers = Certificates("cluster.tls", mutual_tls(cluster.tls), make_node_contexts, _self_test)
    return PeerCredentials(cluster.name, secrets, peers, zookeeper)


def certificate_problem(access: PeerCredentials) -> str:
    """Return why any peer would reject this node's certificate, or ""."""
    return "" if access.peers is None else _self_test(access.peers.context)


def _self_test(contexts: tuple[ssl.SSLContext, ssl.SSLContext]) -> str:
    """Perform a handshake in memory, which checks the certificate in both roles."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = contexts[0].wrap_bio(to_server, to_client, server_side=True)
    client = contexts[1].wrap_bio(to_client, to_server)
    for side in (client, server) * 3:
        try:
            side.do_handshake()
        except ssl.SSLCertVerificationError as error:
            advice = ADVICE_BY_VERIFY_CODE.get(error.verify_code, "")
            text = f"other nodes cannot accept it: {error.verify_message}"
            return advice and f"cluster.tls.certificate: {text}. {advice}"
        except ssl.SSLError:
            continue  # This side needs the other's next message.
    return ""
