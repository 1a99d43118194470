"""Loads the secrets and certificates with which a node connects to its peers and to ZooKeeper."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import NamedTuple, TypeVar

from amqbroker.config import Cluster, NodeTls, Tls
from amqbroker.server.tls.certificates import TlsError, make_client_context, make_node_contexts

T = TypeVar("T")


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
