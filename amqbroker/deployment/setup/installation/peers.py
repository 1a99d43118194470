"""Finds out what an installation needs to know about the other machines.

A TLS handshake with a node's control port needs no login. The certificate has the revision of the
node's bundle, and the negotiated protocol tells whether its data is encrypted.
"""

import socket
import ssl
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final, NamedTuple

from amqbroker.commands.address import PROTOCOL_BY_ENCRYPTION
from amqbroker.deployment.setup.generation import certificates
from amqbroker.deployment.setup.generation.bundle import Bundle
from amqbroker.deployment.setup.generation.plan import Node
from amqbroker.deployment.setup.installation import checks
from amqbroker.server.tls.clients import client_context

CONNECT_TIMEOUT_S: Final = 3.0
# Java's first TLS handshake is slow.
ANSWER_TIMEOUT_S: Final = 15.0
# Linux's IP_RECVERR and IPV6_RECVERR.
_RECEIVE_ERRORS: Final = {
    socket.AF_INET: (socket.IPPROTO_IP, 11),
    socket.AF_INET6: (socket.IPPROTO_IPV6, 25),
}


class Answer(NamedTuple):
    peer: Node
    # 0 if the node has not answered with a valid certificate.
    revision: int = 0
    # None if the node does not tell, as before 0.8.
    is_encrypted: bool | None = None
    # Whether the node's certificate has expired, or its keys have been replaced.
    is_stale: bool = False
    # Why its certificate is not one of this cluster, or "".
    mismatch: str = ""


def ask_all(nodes: list[Node], authority: str, former_authorities: Sequence[str]) -> list[Answer]:
    former = "".join(former_authorities)

    def ask(peer: Node) -> Answer:
        answer = _ask(peer, authority)
        if answer.mismatch and former and not _ask(peer, former).mismatch:
            return Answer(peer, is_stale=True)
        return answer

    with ThreadPoolExecutor() as pool:
        return list(pool.map(ask, nodes))


def _ask(peer: Node, authorities: str) -> Answer:
    context = client_context(trusts_system=False)
    context.load_verify_locations(cadata=authorities)
    context.check_hostname = False
    context.set_alpn_protocols(PROTOCOL_BY_ENCRYPTION.values())
    try:
        with connect(peer.host, peer.ports.control, context) as tls:
            protocol = tls.selected_alpn_protocol()
            is_encrypted = protocol == PROTOCOL_BY_ENCRYPTION[True] if protocol else None
            revision = certificates.revision_of(tls.getpeercert(True) or b"")
            return Answer(peer, revision, is_encrypted)
    except ssl.SSLCertVerificationError as error:
        if "expired" in error.verify_message:
            return Answer(peer, is_stale=True)
        return Answer(peer, mismatch=error.verify_message)
    except OSError:
        return Answer(peer)


def connect(host: str, port: int, context: ssl.SSLContext) -> ssl.SSLSocket:
    with socket.create_connection((host, port), CONNECT_TIMEOUT_S) as plain:
        plain.settimeout(ANSWER_TIMEOUT_S)
        return context.wrap_socket(plain)


def bundle_problems(bundle: Bundle, answers: list[Answer], *, may_fork: bool) -> Iterator[str]:
    """Check that the nodes belong to the bundle's cluster, and that it has all their changes."""
    for answer in answers:
        if answer.mismatch:
            yield (
                f"{answer.peer.host} runs a node of another cluster, or has newer keys "
                f"({answer.mismatch}): take all bundles from the same directory"
            )
        elif answer.revision > bundle.revision:
            yield checks.OUTDATED.format(answer.peer.name)
        elif answer.revision and not (may_fork or bundle.descends_from(answer.revision)):
            yield f"{checks.OUTDATED_COPY} to `install` on {answer.peer.name} first"


def encryption_problems(answers: list[Answer]) -> Iterator[str]:
    """Check that a new machine without a key may store the data of these nodes."""
    suspects = [each for each in answers if each.revision and each.is_encrypted is not False]
    if suspects:
        worst = max(suspects, key=lambda each: bool(each.is_encrypted))
        doubt = "" if worst.is_encrypted else " is too old to tell whether it"
        yield (
            f"{worst.peer.name}{doubt} encrypts its data, and this node would store that in "
            'plaintext: see "Encrypt a generated cluster" in docs/ENCRYPTION.md, or pass '
            "--without-key"
        )


def isolation_problems(bundle: Bundle, answers: list[Answer]) -> Iterator[str]:
    """Check that a firewall does not hide an encrypted cluster from a new machine without a key."""
    if answers and not any(each.revision for each in answers):
        blocking, unreachable = probe_firewalls([each.peer for each in answers])
        if len(blocking + unreachable) == len(answers) and (blocking or not bundle.may_be_first()):
            yield from blocking + unreachable
            yield "open these ports, or start those machines, and repeat this command"


def probe_firewalls(nodes: list[Node]) -> tuple[list[str], list[str]]:
    """Describe the machines that block some ports, and those that block all, or are off."""
    blocking: list[str] = []
    unreachable: list[str] = []
    for peer in nodes:
        if ports := _blocked_ports(peer):
            kind = unreachable if list(ports) == peer.internal_ports() else blocking
            numbers = ", ".join(map(str, ports))
            kind.append(f"cannot reach {peer.host} on {numbers} ({min(ports.values())})")
    return blocking, unreachable


def _blocked_ports(peer: Node) -> dict[int, str]:
    """Return why ports cannot be reached. A port on which nothing listens yet is not blocked."""
    ports = peer.internal_ports()
    with ThreadPoolExecutor() as pool:
        causes = pool.map(lambda port: _blockage(peer.host, port), ports)
    return {port: cause for port, cause in zip(ports, causes, strict=True) if cause}


def _blockage(host: str, port: int) -> str:
    with socket.socket(checks.family_of(host)) as probe:
        probe.settimeout(CONNECT_TIMEOUT_S)
        try:
            probe.setsockopt(*_RECEIVE_ERRORS[probe.family], 1)
            probe.connect((host, port))
        except ConnectionRefusedError:
            # A closed port answers with a reset, but a firewall with an ICMP message.
            probe.setblocking(False)
            if sys.platform == "linux":
                with suppress(OSError):
                    probe.recv(1, socket.MSG_ERRQUEUE)
                    return "rejected"
        except OSError as error:
            return (error.strerror or str(error)).lower()
    return ""
