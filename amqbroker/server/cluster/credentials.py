"""Loads the secrets and certificates with which a node connects to its peers and to ZooKeeper."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Final, NamedTuple, TypeVar

from amqbroker.config import Cluster, NodeTls, Tls
from amqbroker.server.tls.certificates import TlsError, make_client_context, make_node_contexts

T = TypeVar("T")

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
    server_tls: ssl.SSLContext | None = None
    client_tls: ssl.SSLContext | None = None


def load_credentials(cluster: Cluster) -> PeerCredentials:
    """Load the credentials for peers, and check those for ZooKeeper. Raises TlsError."""
    previous = [cluster.previous_secret.encode()] if cluster.previous_secret else []
    secrets = (cluster.secret.encode(), *previous)
    if cluster.zookeeper.tls.ca_certificates:
        _load("cluster.zookeeper.tls", make_client_context, cluster.zookeeper.tls)
    if not cluster.tls.certificate:
        return PeerCredentials(cluster.name, secrets)
    contexts = _load("cluster.tls", make_node_contexts, cluster.tls)
    return PeerCredentials(cluster.name, secrets, *contexts)


def certificate_problem(access: PeerCredentials) -> str:
    """Return why any peer would reject this node's certificate, or "".

    The node performs a handshake with itself in memory, which checks the certificate in both roles.
    """
    if access.client_tls is None or access.server_tls is None:
        return ""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = access.client_tls.wrap_bio(to_client, to_server)
    server = access.server_tls.wrap_bio(to_server, to_client, server_side=True)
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


def _load(section: str, make: Callable[[Tls], T], tls: NodeTls) -> T:
    try:
        return make(mutual_tls(tls))
    except TlsError as error:
        raise TlsError(error.problems, section) from None


def mutual_tls(tls: NodeTls) -> Tls:
    """Convert a node's TLS settings to the general form."""
    return Tls(
        certificate=tls.certificate,
        key=tls.key,
        key_password=tls.key_password,
        ca_certificates=tls.ca_certificates,
        client_certificates="required",
    )
