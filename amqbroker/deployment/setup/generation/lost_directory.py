"""Rebuilds the plan of a lost cluster directory from a bundle that a node has installed."""

from amqbroker.config import load
from amqbroker.deployment.setup.files import SetupError
from amqbroker.deployment.setup.generation import certificates
from amqbroker.deployment.setup.generation.bundle import Bundle
from amqbroker.deployment.setup.generation.certificates import KeyPair
from amqbroker.deployment.setup.generation.node_files import (
    AUTHORITY,
    BROKER_CONFIG,
    CLIENTS_PAIR,
    EXTERNAL_AUTHORITY,
    EXTERNAL_PAIR,
    FILES,
    NODE_PAIR,
)
from amqbroker.deployment.setup.generation.plan import SHARED_NAME, ExternalZooKeeper, Plan


def recover_plan(bundles: list[Bundle]) -> Plan:
    """Return the plan of the newest bundle, with new keys, because no node has those of the CAs."""
    if len({each.cluster for each in bundles}) > 1:
        raise SetupError("these nodes belong to different clusters")
    bundle = max(bundles, key=lambda each: each.revision)
    files, config = bundle.files, load(bundle.files[BROKER_CONFIG])
    plan = Plan.new(bundle.cluster)
    plan.revision, plan.earlier_revisions = bundle.revision, list(bundle.earlier_revisions)
    plan.nodes = sorted([bundle.node, *bundle.peers], key=lambda n: (not n.server_id, n.name))
    plan.founder, plan.settings = bundle.founder, bundle.settings
    plan.files = {name: text for name, text in files.items() if name.startswith(f"{FILES}/")}
    own_names = (bundle.node.host, SHARED_NAME)
    plan.names = [each for each in certificates.hosts_of(files[NODE_PAIR]) if each not in own_names]
    is_known = bundle.load_balancer is not None
    plan.load_balancer = str(bundle.load_balancer) if is_known else "".join(plan.names)
    if files[CLIENTS_PAIR] != files[NODE_PAIR]:
        plan.own_pair, plan.own_authority = KeyPair.of(files[CLIENTS_PAIR]), bundle.own_authority
    if bundle.peers and not plan.servers():
        plan.external_zookeeper = ExternalZooKeeper(
            list(map(str, config.cluster.zookeeper.hosts)),
            files.get(EXTERNAL_AUTHORITY, ""),
            KeyPair.of(files[EXTERNAL_PAIR]) if EXTERNAL_PAIR in files else None,
        )
    for user in config.users:
        plan.add_user(user.name)
    plan.operators = dict.fromkeys(bundle.revoked_operators)
    for name in bundle.operators():
        plan.add_operator(name)
    plan.authority = KeyPair(files[AUTHORITY], "")
    plan.former_authorities = list(bundle.former_authorities)
    plan.replace_keys()
    plan.former_operator = None
    return plan
