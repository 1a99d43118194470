"""Validation of the `cluster` section, for the rules that its types cannot express."""

import re
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

from amqbroker.config.addresses import listeners_overlap, parse_listener
from amqbroker.config.model import Cluster, Config, NodeListener, NodeTls

# The cluster name is restricted because it becomes part of a ZooKeeper path.
_CLUSTER_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
_NODE_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@-]{0,63}")
# An eavesdropper on a node handshake can brute-force a short secret offline.
SECRET_SIZE_MIN: Final = 16
# The prefix of the placeholder secrets in config/cluster.yaml and the manual.
EXAMPLE_SECRET_PREFIX: Final = "change me"


def cluster_problems(config: Config) -> Iterator[tuple[str, str]]:
    """Yield (key, error message) for each invalid setting in the `cluster` section."""
    cluster = config.cluster
    if not cluster.name:
        return
    if not _CLUSTER_NAME.fullmatch(cluster.name):
        yield "name", f"expected only letters, digits and -_. characters, got {cluster.name!r}"
    if not cluster.node:
        yield "node", "each node requires a unique name"
    elif not _NODE_NAME.fullmatch(cluster.node):
        yield "node", f"expected only letters, digits and -_.@ characters, got {cluster.node!r}"
    if not cluster.secret and not cluster.tls.certificate:
        yield "secret", "a shared secret is required unless cluster.tls has a certificate"
    for key, secret in (("secret", cluster.secret), ("previous_secret", cluster.previous_secret)):
        if 0 < len(secret) < SECRET_SIZE_MIN:
            yield key, f"must be at least {SECRET_SIZE_MIN} characters long"
        elif secret.startswith(EXAMPLE_SECRET_PREFIX) and not _is_only_local(cluster):
            yield (
                key,
                "this is the published example, with which anyone could join the cluster: "
                "generate a secret with `openssl rand -hex 32`",
            )
    yield from _address_problems(config)
    yield from _tls_problems("tls", cluster.tls)
    yield from _zookeeper_problems(cluster)


def _is_only_local(cluster: Cluster) -> bool:
    """Return whether only this machine can reach the port for other nodes."""
    try:
        return ip_address(cluster.bind.host).is_loopback
    except ValueError:
        return cluster.bind.host == "localhost"


def advertised_address(cluster: Cluster, port: int) -> str:
    """Return the address to advertise to other nodes, given the port that this node listens on."""
    address = parse_listener(cluster.address or str(cluster.bind), port)
    assert address is not None, cluster.address
    return str(NodeListener(address.host, address.port or port))


def _address_problems(config: Config) -> Iterator[tuple[str, str]]:
    bind, text = config.cluster.bind, config.cluster.address
    for listener in (*config.listeners, *config.tls_listeners):
        if listeners_overlap(bind, listener):
            yield "bind", f"'{bind}' overlaps with the client listener '{listener}'"
    address = parse_listener(text or str(bind), bind.port)
    if address is None:
        yield "address", f"expected host:port (such as 10.0.0.1:{bind.port}), got {text!r}"
    elif _is_wildcard(address.host):
        yield "address", f"other nodes cannot connect to {address.host}: use this machine's address"


def _tls_problems(key: str, tls: NodeTls) -> Iterator[tuple[str, str]]:
    if tls.certificate and not tls.ca_certificates:
        yield (
            f"{key}.ca_certificates",
            "a PEM file of trusted CA certificates is required",
        )


def _zookeeper_problems(cluster: Cluster) -> Iterator[tuple[str, str]]:
    zookeeper = cluster.zookeeper
    if not zookeeper.hosts:
        yield "zookeeper.hosts", "at least one ZooKeeper server is required"
    if bool(zookeeper.user) != bool(zookeeper.password):
        missing = "password" if zookeeper.user else "user"
        yield f"zookeeper.{missing}", "user and password must be set together"
    if ":" in zookeeper.user:
        yield "zookeeper.user", "ZooKeeper user names cannot contain a colon"
    yield from _tls_problems("zookeeper.tls", zookeeper.tls)


def _is_wildcard(host: str) -> bool:
    """Return whether `host` is a wildcard address, such as 0.0.0.0."""
    try:
        return ip_address(host).is_unspecified
    except ValueError:
        return False
