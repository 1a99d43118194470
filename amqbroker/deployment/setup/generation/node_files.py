"""Renders the configuration files of one node.

A value that can change between bundles has a line of its own, because edits.py merges by line.
"""

from json import dumps
from pathlib import Path
from typing import Final, NamedTuple

from amqbroker.config import Listener
from amqbroker.config.yaml_edits import read_settings, with_settings
from amqbroker.console.data_dir import SYSTEM_DATA_DIR
from amqbroker.deployment.setup.generation.certificates import issue_for_node
from amqbroker.deployment.setup.generation.plan import APPLICATION, Node, Plan

BROKER_CONFIG: Final = "amqbroker.yaml"
ZOOKEEPER_CONFIG: Final = "zoo.cfg"
AUTHORITY: Final = "tls/ca.pem"
NODE_PAIR: Final = "tls/node.pem"
CONTROL_PAIR: Final = "tls/control.pem"
CLIENTS_PAIR: Final = "tls/clients.pem"
EXTERNAL_AUTHORITY: Final = "tls/zookeeper-ca.pem"
EXTERNAL_PAIR: Final = "tls/zookeeper.pem"
# The folder for the files that the operator's settings name, in the cluster directory and on nodes.
FILES: Final = "files"


class Layout(NamedTuple):
    """The directories of a node, and the address on which it listens, if not on all."""

    config: Path = Path("/etc/amqbroker")
    data: Path = SYSTEM_DATA_DIR
    zookeeper_data: Path = Path("/var/lib/amqbroker-zookeeper")
    bind: str = ""


SYSTEM: Final = Layout()


def operator_file(name: str) -> str:
    return f"operators/{name}.pem"


def node_files(plan: Plan, node: Node, layout: Layout) -> dict[str, str]:
    """Return the contents of a node's configuration directory, by relative path."""
    pair, revisions = plan.node_pairs[node.name], (plan.revision, plan.required_revision)
    files = {
        AUTHORITY: plan.authority.certificate,
        NODE_PAIR: pair.pem(),
        CLIENTS_PAIR: (plan.own_pair or pair).pem(),
        # Its revision tells an empty machine whether the cluster has a newer bundle.
        CONTROL_PAIR: issue_for_node(plan.authority, [node.host], *revisions).pem(),
        "tls/operators-ca.pem": plan.operator_authority.certificate,
    }
    for name, operator in plan.operators.items():
        if operator:
            files[operator_file(name)] = operator.certificate
    if external := plan.external_zookeeper:
        files[EXTERNAL_AUTHORITY] = external.ca_certificates
        files[EXTERNAL_PAIR] = external.pair.pem() if external.pair else ""
    if node.server_id:
        files[ZOOKEEPER_CONFIG] = _zookeeper_config(plan, node, layout)
    shared = {
        key: str(layout.config / value) if str(value) in plan.files else value
        for key, value in read_settings(plan.settings).items()
    }
    generated = generated_config(plan, node, layout)
    files[BROKER_CONFIG] = with_settings(generated, shared) if shared else generated
    return {name: text for name, text in files.items() if text} | plan.files


def _own_address(node: Node, layout: Layout, port: int) -> str:
    return str(Listener(layout.bind or ("::" if ":" in node.host else "0.0.0.0"), port))


def _listener(node: Node, layout: Layout, port: int) -> str:
    return dumps(_own_address(node, layout, port))


def generated_config(plan: Plan, node: Node, layout: Layout) -> str:
    text = f"""\
# The node {node.name} of {plan.name}. `amqbroker cluster install` keeps your edits to this file.
# `amqbroker sample-config` describes all settings.

data_dir: {layout.data}

# Clients must use TLS.
listeners: []

tls_listeners: [{_listener(node, layout, node.ports.amqp)}]

tls:
  certificate: {layout.config / CLIENTS_PAIR}

# The web UI and the HTTP API. By default, metrics without a login are served on 127.0.0.1:15692.
management:
  listeners: []
  tls_listeners: [{_listener(node, layout, node.ports.https)}]

# `amqbroker ctl --remote`, for exactly the certificates in the directory `operators`.
control:
  listeners: [{_listener(node, layout, node.ports.control)}]
  operators: {layout.config}/operators
  tls:
    certificate: {layout.config / CONTROL_PAIR}
    ca_certificates: {layout.config}/tls/operators-ca.pem
"""
    if plan.users:
        text += "\n# The initial users. `install` never changes them.\nusers:\n"
    for name, user in plan.users.items():
        text += f"""\
  - name: {dumps(name)}
    password_hash: {dumps(user.password_hash)}
    tags: [{"" if name == APPLICATION else "administrator"}]
    permissions: {{/: {{configure: ".*", write: ".*", read: ".*"}}}}
"""
    return text + _cluster_section(plan, node, layout) if len(plan.nodes) > 1 else text


def _cluster_section(plan: Plan, node: Node, layout: Layout) -> str:
    hosts = [server.address(server.ports.zookeeper) for server in plan.servers()]
    tls = zookeeper_tls = {
        "certificate": str(layout.config / NODE_PAIR),
        "ca_certificates": str(layout.config / AUTHORITY),
    }
    if external := plan.external_zookeeper:
        hosts, zookeeper_tls = external.hosts, {}
        if external.ca_certificates:
            zookeeper_tls["ca_certificates"] = str(layout.config / EXTERNAL_AUTHORITY)
        if external.pair:
            zookeeper_tls["certificate"] = str(layout.config / EXTERNAL_PAIR)
    founder = f"\n  founder: {dumps(plan.founder)}" if plan.founder else ""
    return f"""
cluster:
  name: {dumps(plan.name)}
  node: {dumps(node.name)}{founder}
  zone: {dumps(node.zone)}
  bind: {_listener(node, layout, node.ports.peers)}
  address: {dumps(node.address(node.ports.peers))}
  secret: {dumps(plan.secret)}
  tls: {dumps(tls)}
  zookeeper:
    hosts: {dumps(hosts)}
    user: {dumps(plan.name)}
    password: {dumps(plan.zookeeper_password)}
    tls: {dumps(zookeeper_tls)}
"""


def _zookeeper_config(plan: Plan, node: Node, layout: Layout) -> str:
    addresses = {each.name: each.address(each.ports.quorum) for each in plan.servers()}
    # A server binds the address in its own line, and asks the others to call it there. Its name
    # would not do, because Debian resolves a machine's own name to a loopback address.
    addresses[node.name] = _own_address(node, layout, node.ports.quorum)
    servers = "\n".join(
        f"server.{each.server_id}={addresses[each.name]}:{each.ports.election}"
        for each in plan.servers()
    )
    bind = f"\nsecureClientPortAddress={layout.bind}" if layout.bind else ""
    return f"""\
# The ZooKeeper server on {node.name}. `amqbroker cluster install` keeps your edits to this file.
dataDir={layout.zookeeper_data}
{servers}
secureClientPort={node.ports.zookeeper}{bind}
admin.enableServer=false
autopurge.purgeInterval=24

# Replace a dead leader after three seconds.
tickTime=1000
initLimit=10
syncLimit=3

# A server that has lost its data does not vote until it has copied the data from the others.
db.autocreate=false

# Every connection needs a certificate of the cluster's CA, which signs only nodes. Verifying their
# names as well would require reverse DNS.
serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory
sslQuorum=true
""" + "".join(
        f"{prefix}.keyStore.location={layout.config / NODE_PAIR}\n"
        f"{prefix}.trustStore.location={layout.config / AUTHORITY}\n"
        f"{prefix}.hostnameVerification=false\n"
        for prefix in ("ssl", "ssl.quorum")
    )
