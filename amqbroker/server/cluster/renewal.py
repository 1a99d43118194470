"""Decides whether `renew_cluster` is safe on this node, given the answers of the other nodes.

A renewal makes this node's definitions those of the cluster. That loses nothing if the node is
serving, or if no other node has newer ones.
"""

from amqbroker.cluster.membership.register import Bypasses, Member, Register, decode_bypasses
from amqbroker.server.cluster.probe import NodeReport, Probe


def renewal_refusal(
    own_id: str, own: NodeReport, register: Register, found: dict[Member, Probe], *, force: bool
) -> str:
    """Return why this node must not renew the cluster, or "". `register` is its latest copy."""
    # A restored node starts without the listed nodes, so it cannot revert them.
    is_restored = not register.lists_node(own_id)
    risks = []
    for member, answer in found.items():
        is_foreign = answer.report is not None and answer.report.cluster_id != own.cluster_id
        each = Probe("a node without this cluster's data has its address") if is_foreign else answer
        if obstacle := _obstacle(member.name, own, each):
            if not is_restored:
                return obstacle
            risks.append(f"node '{member.name}' of the original cluster is running")
        elif own.is_serving:
            continue
        elif each.report is not None:
            if recency(each.report) > recency(own):
                risks.append(f"node '{member.name}' has newer definitions")
                if not is_restored:
                    return f"{risks[-1]}: run renew_cluster there"
        elif member.id in register.members and not is_restored:
            risks.append(f"node '{member.name}' may have run for longer ({each.error})")
    if force or not risks:
        return ""
    return (
        f"{'; '.join(risks)}. The cluster would continue from this node's data, and could lose "
        "later queues, messages and changes to users. Start all nodes, and run renew_cluster on "
        "the one with the newest data. To accept the loss instead, use --force"
    )


def recency(report: NodeReport) -> tuple[tuple[int, int], bool]:
    """Return how current a node's definitions are. A restart loses the non-durable ones."""
    return report.definitions_version, report.has_served


def newest_bypasses(own: NodeReport, found: dict[Member, Probe]) -> Bypasses:
    """Return the entries in the newest copy of the register. A mirror that has missed its own entry
    would otherwise be taken to have every confirmed message.
    """
    reports = [each.report for each in found.values() if each.report is not None]
    copies = [own, *(each for each in reports if each.cluster_id == own.cluster_id)]
    return decode_bypasses(max(copies, key=lambda each: each.register_count).bypasses)


def _obstacle(name: str, own: NodeReport, other: Probe) -> str:
    """Return a reason against a renewal that `force` does not override, or ""."""
    if other.is_incompatible:
        return f"node '{name}' is running, but cannot be asked: {other.error}. Correct that first"
    if other.report is None:
        return ""
    # A blank node accepts any register, even one that ZooKeeper has reverted.
    if other.report.has_register and (
        other.report.is_serving or any(other.report.definitions_version)
    ):
        advice = "Give all nodes the same cluster.zookeeper.hosts"
        if not own.is_serving:
            advice = "Give this node the cluster.zookeeper.hosts of that node"
        return (
            f"node '{name}' is running, and its ZooKeeper has the cluster's data. {advice}, and "
            "run `amqbroker ctl reload`. To move to another ZooKeeper, see "
            "docs/reference/MANUAL_SETUP.md. "
            "If both nodes already use the same ZooKeeper, it has lost its latest writes: stop "
            f"node '{name}', and see \"When ZooKeeper has lost data\" in docs/RECOVERY.md"
        )
    if other.report.is_serving and not own.is_serving:
        return f"node '{name}' is serving clients and has the current data: run renew_cluster there"
    return ""
