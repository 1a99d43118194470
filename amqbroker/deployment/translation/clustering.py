"""Translates the settings that show that RabbitMQ runs as a cluster."""

import secrets
import socket
from typing import Final

from amqbroker.config.model import DEFAULT_NODE_PORT
from amqbroker.deployment.translation.state import Entry, Translation, Verdict

# The number of replicas of a quorum queue that is declared without a size, in both brokers.
QUORUM_SIZE: Final = 3

_CLUSTER_KEYS: Final = (
    "cluster_formation.** cluster_partition_handling cluster_partition_handling.**"
    " cluster_keepalive_interval net_ticktime distribution.listener.** RABBITMQ_DIST_PORT"
)


def translate_cluster(translation: Translation, zookeeper: tuple[str, ...]) -> None:
    """Make the result a cluster node if ZooKeeper servers are given, and object if it must be."""
    evidence = _evidence(translation)
    if zookeeper:
        _set_cluster(translation, zookeeper, evidence)
    elif evidence:
        advice = "see docs/CLUSTER.md" if translation.replaces_rabbitmq else "use --zookeeper"
        reason = (
            "RabbitMQ is clustered, but a single broker keeps only one copy of each message: "
            f"{advice}"
        )
        translation.report(Verdict.UNSAFE, reason, evidence[0])
    reason = "ZooKeeper keeps track of a cluster's members"
    translation.report(Verdict.NO_EFFECT, reason, *translation.unhandled(_CLUSTER_KEYS))
    for entry in translation.find(
        "quorum_queue.initial_cluster_size quorum_queue.*.target_group_size"
    ):
        is_larger = translation.integer(entry, QUORUM_SIZE) > QUORUM_SIZE
        reason = (
            f"a quorum queue has {QUORUM_SIZE} replicas unless it is declared with another size"
        )
        translation.report(Verdict.UNSAFE if is_larger else Verdict.NO_EFFECT, reason, entry)


def _evidence(translation: Translation) -> list[Entry]:
    """Return the entries that make sense only in a cluster of several nodes."""
    nodes = translation.find("cluster_formation.classic_config.nodes.*")
    size = translation.get("cluster_formation.target_cluster_size_hint")
    if translation.integer(size, 0) == 1:
        return []
    discovery = translation.find("cluster_formation.peer_discovery_backend")
    # Files for single containers often have this key too.
    partitions = (
        [] if translation.replaces_rabbitmq else translation.find("cluster_partition_handling")
    )
    return [
        *(entry for entry in discovery if "classic" not in entry.value),
        *(nodes if len(nodes) > 1 else ()),
        *filter(None, [size]),
        *(entry for entry in partitions if entry.value != "ignore"),
    ]


def _set_cluster(
    translation: Translation, zookeeper: tuple[str, ...], sources: list[Entry]
) -> None:
    host = socket.gethostname()
    comment = "Use this file on all nodes. Only node and address differ between them."
    translation.set("cluster.name", "amqbroker", *sources, comment=comment)
    translation.set("cluster.node", host[:64], comment="Or set AMQBROKER_CLUSTER_NODE.")
    translation.set("cluster.address", host, comment="Or set AMQBROKER_CLUSTER_ADDRESS.")
    translation.set("cluster.bind", f"0.0.0.0:{DEFAULT_NODE_PORT}")
    translation.set("cluster.secret", secrets.token_hex(32), comment="Generated at random.")
    translation.set("cluster.zookeeper.hosts", list(zookeeper), comment="From --zookeeper.")
