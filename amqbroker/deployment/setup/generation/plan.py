"""The plan of a cluster: its nodes, secrets and certificates, and the changes to them."""

import re
import secrets
from collections.abc import Sequence
from ipaddress import ip_address
from typing import Annotated, Final

from msgspec import Meta, Struct, field

from amqbroker.auth.passwords import SALT_SIZE, hash_password
from amqbroker.config import Listener
from amqbroker.deployment.setup.files import SetupError
from amqbroker.deployment.setup.generation import certificates
from amqbroker.deployment.setup.generation.certificates import KeyPair

ENSEMBLE_SIZE: Final = 3
ADMINISTRATOR: Final = "admin"
APPLICATION: Final = "app"
# A name in every node's certificate, because kombu verifies all nodes against a single name. It is
# never resolved.
SHARED_NAME: Final = "amqbroker.internal"

_NAME: Final = r"\A[A-Za-z0-9][A-Za-z0-9_.-]{0,63}\Z"
_LABEL: Final = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
_HOST_NAME: Final = re.compile(rf"(?![0-9.]+$|.{{254}}){_LABEL}(\.{_LABEL})*")

type Name = Annotated[str, Meta(pattern=_NAME)]


class Ports(Struct, frozen=True):
    amqp: int = 5671
    https: int = 15671
    peers: int = 25672
    control: int = 25673
    zookeeper: int = 2281
    quorum: int = 2888
    election: int = 3888


class Node(Struct):
    name: Name
    host: Annotated[str, Meta(pattern=r"\A[a-z0-9.:-]+\Z")]
    zone: str = ""
    # The number of the node's ZooKeeper server, or 0 if it has none.
    server_id: int = 0
    # A replacement has forgotten its predecessor's votes, so it must copy the data before it votes.
    is_replacement: bool = False
    ports: Ports = Ports()
    # Whether the node was added to a cluster that already existed.
    is_added: bool = False

    def internal_ports(self) -> list[int]:
        """Return the ports that the other nodes must reach."""
        ports = self.ports
        server = [ports.zookeeper, ports.quorum, ports.election] if self.server_id else []
        return [ports.peers, ports.control, *server]

    def address(self, port: int) -> str:
        return str(Listener(self.host, port))


class User(Struct):
    password: str
    password_hash: str


class ExternalZooKeeper(Struct):
    hosts: list[str]
    ca_certificates: str = ""
    pair: KeyPair | None = None


class Plan(Struct, forbid_unknown_fields=True):
    name: Name
    authority: KeyPair
    # ZooKeeper admits every certificate of the nodes' CA, so operators have another.
    operator_authority: KeyPair
    secret: str = field(default_factory=secrets.token_hex)
    zookeeper_password: str = field(default_factory=secrets.token_hex)
    # The Unix time of the last change, which orders the bundles.
    revision: int = 0
    earlier_revisions: list[int] = field(default_factory=list)
    nodes: list[Node] = field(default_factory=list)
    node_pairs: dict[str, KeyPair] = field(default_factory=dict)
    users: dict[Name, User] = field(default_factory=dict)
    # Revoked operators stay listed, with None, so that every later bundle removes them.
    operators: dict[Name, KeyPair | None] = field(default_factory=dict)
    # The node that was a single broker. Only it may create the cluster, which then has its data.
    founder: str = ""
    load_balancer: str = ""
    external_zookeeper: ExternalZooKeeper | None = None
    # The operator's own certificate for clients, and its CA unless systems trust it anyway.
    own_pair: KeyPair | None = None
    own_authority: str = ""
    # Further names in every node's certificate.
    names: list[str] = field(default_factory=list)
    # The operator's settings and their files, as they were last read.
    settings: str = ""
    files: dict[str, str] = field(default_factory=dict)
    # The revision of the last change that every node needs.
    required_revision: int = 0
    # The certificates of the replaced CAs, oldest first.
    former_authorities: list[str] = field(default_factory=list)
    # While keys are being replaced, clients also trust the last of those CAs, and the former
    # certificate of the first operator is kept.
    is_replacing_keys: bool = False
    former_operator: KeyPair | None = None

    @classmethod
    def new(cls, name: str) -> Plan:
        """Return a plan with new secrets and one operator, but without nodes or users."""
        plan = cls(check_name(name, "cluster"), *_new_authorities(name, 0))
        plan.add_operator(ADMINISTRATOR)
        return plan

    def replace_keys(self) -> None:
        self.former_authorities.append(self.authority.certificate)
        self.is_replacing_keys, self.former_operator = True, self.operators.get(ADMINISTRATOR)
        self.authority, self.operator_authority = _new_authorities(self.name, self.revision)
        self.secret, self.zookeeper_password = secrets.token_hex(), secrets.token_hex()
        for name in filter(self.operators.get, self.operators):
            self.operators[name] = certificates.issue_for_operator(self.operator_authority, name)
        for node in self.nodes:
            self.renew(node)

    def add_names(self, names: Sequence[str]) -> None:
        """Add names to the certificates. The balancer's stays, even if another one follows it."""
        self.names = list(filter(None, dict.fromkeys([*self.names, self.load_balancer, *names])))
        for node in self.nodes:
            self.renew(node)

    def add_user(self, name: str, password: str = "") -> None:
        password = password or secrets.token_hex(16)
        salt = secrets.token_bytes(SALT_SIZE)
        self.users[name] = User(password, hash_password(password.encode(), salt))

    def add_operator(self, name: str) -> None:
        if self.operators.get(check_name(name, "operator")):
            raise SetupError(f"the operator {name} already exists: for a new key, revoke it first")
        self.operators[name] = certificates.issue_for_operator(self.operator_authority, name)

    def revoke_operator(self, name: str) -> None:
        if name not in self.operators:
            known = ", ".join(each for each, pair in self.operators.items() if pair)
            raise SetupError(f"{self.name} has no operator {name!r}; its operators are: {known}")
        self.operators[name] = None

    def add_nodes(self, nodes: Sequence[Node]) -> None:
        is_cluster = len(self.nodes) > 1
        if len(self.nodes) == 1:
            single = self.nodes[0]
            self.founder, single.is_replacement = single.name, False
            # The single broker may be listed again, to give it a zone.
            if len(nodes) > 1 and nodes[0].host == single.host:
                single.zone, nodes = nodes[0].zone or single.zone, nodes[1:]
        for node in nodes:
            self._check_unused(node)
            if any(other.name == node.name for other in self.nodes):
                node.name = check_name(node.host, "node")
            node.is_added = is_cluster
            self.nodes.append(node)
            self.renew(node)
        self._check_layout()
        if len(self.nodes) > 1 and not (self.external_zookeeper or self.servers()):
            first_in_zone = {node.zone: node for node in reversed(self.nodes)}
            ranked = sorted(self.nodes, key=lambda node: first_in_zone[node.zone] is not node)
            for number, node in enumerate(ranked[:ENSEMBLE_SIZE], 1):
                node.server_id = number

    def replace_node(self, node: Node, machine: Node) -> None:
        """Move a node, with its name, to an empty machine. That may have the same host name."""
        if machine.host != node.host:
            self._check_unused(machine)
        node.host, node.zone, node.is_replacement = machine.host, machine.zone or node.zone, True
        self._check_layout()
        self.renew(node)

    def remove_node(self, node: Node) -> None:
        if node.server_id or len(self.nodes) <= ENSEMBLE_SIZE:
            reason = "runs a ZooKeeper server" if node.server_id else "cannot be spared"
            raise SetupError(f"{node.name} {reason}: use `amqbroker cluster replace` instead")
        self.nodes.remove(node)
        del self.node_pairs[node.name]

    def renew(self, node: Node) -> None:
        hosts = [node.host, SHARED_NAME, self.load_balancer or node.host, *self.names]
        self.node_pairs[node.name] = certificates.issue_for_node(self.authority, hosts)

    def node(self, name: str) -> Node:
        for node in self.nodes:
            if name in (node.name, node.host):
                return node
        names = ", ".join(node.name for node in self.nodes)
        raise SetupError(f"{self.name} has no node {name!r}; its nodes are: {names}")

    def servers(self) -> list[Node]:
        """Return the nodes that run ZooKeeper."""
        return [node for node in self.nodes if node.server_id]

    def entry_points(self) -> list[Node]:
        """Return the machines to which clients connect."""
        return [Node("balancer", self.load_balancer)] if self.load_balancer else self.nodes

    def check_own_certificate(self, *names: str) -> None:
        for host in (*names, *(node.host for node in self.entry_points())):
            if self.own_pair and not certificates.covers(self.own_pair, host):
                raise SetupError(
                    f"clients connect to {host}, but your certificate is not valid for that "
                    "name: pass one that is with --certificate"
                )

    def _check_unused(self, new: Node) -> None:
        for node in self.nodes:
            if new.host == node.name or (new.host, new.ports) == (node.host, node.ports):
                raise SetupError(f"{new.host} is already the node {node.name} of {self.name}")

    def _check_layout(self) -> None:
        if len(self.nodes) == 2:
            raise SetupError(
                f"the cluster {self.name} would have only {self.nodes[0].host} and "
                f"{self.nodes[1].host}, but "
                "two machines cannot fail over safely: neither can tell whether the other is dead "
                "or cut off, so a third has to decide. Use three machines, or one for a single "
                "broker that can grow later"
            )
        if len({bool(node.zone) for node in self.nodes}) > 1:
            without = ", ".join(node.name for node in self.nodes if not node.zone)
            raise SetupError(f"{without} has no zone: write HOST@ZONE for all hosts or for none")


def _new_authorities(name: str, revision: int) -> tuple[KeyPair, KeyPair]:
    # With the revision, the subject differs from that of a former CA, which clients may also trust.
    return (
        certificates.new_authority(f"amqbroker nodes of {name}", revision),
        certificates.new_authority(f"amqbroker operators of {name}", revision),
    )


def parse_node(text: str) -> Node:
    """Parse HOST or HOST@ZONE. The node's name is the address, or the host name's first label."""
    host, separator, zone = text.partition("@")
    host = check_host(host)
    name = host.partition(".")[0] if _HOST_NAME.fullmatch(host) else host.replace(":", "-")
    return Node(name.strip("-"), host, check_name(zone, "zone") if separator else "")


def check_host(text: str) -> str:
    """Return a host name or address in its canonical form."""
    if _HOST_NAME.fullmatch(text.lower()):
        return text.lower()
    try:
        address = ip_address(text.removeprefix("[").removesuffix("]"))
    except ValueError:
        address = None
    if address is None or address.is_unspecified or "%" in text:
        raise SetupError(
            f"{text!r} is not a host: write names or IP addresses, separated by spaces and "
            "without ports"
        )
    return str(address)


def check_name(name: str, kind: str) -> str:
    if not re.match(_NAME, name):
        raise SetupError(
            f"{name!r} is not a valid {kind} name: use up to 64 letters, digits and -_. "
            "characters, starting with a letter or digit"
        )
    return name
