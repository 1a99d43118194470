"""Asks the process at a cluster address who it is, without joining it as a peer."""

import asyncio
import json
import ssl
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from amqbroker.server.cluster.connector import CONNECT_TIMEOUT_S, connect_to, describe_failure
from amqbroker.server.cluster.handshake import PROBE_ID, PeerHandshake, PeerHandshakeError
from amqbroker.server.cluster.peers import Peers
from amqbroker.server.cluster.resolver import split_host

ANSWER_TIMEOUT_S: Final = 3.0


class NodeReport(NamedTuple):
    """A node's answer to an authenticated probe."""

    cluster_id: str
    # Whether the node is in contact with a controller, and so has the current definitions.
    is_serving: bool
    # Whether its last read from ZooKeeper returned a valid register.
    has_register: bool
    definitions_version: tuple[int, int]
    # The process token of each connected peer, by node id.
    peers: dict[str, str]
    # The write count and the bypasses of its newest copy of the register.
    register_count: int = 0
    bypasses: Sequence[Sequence[object]] = ()
    # Whether it has served since its start. Otherwise it knows no non-durable definitions.
    has_served: bool = False

    def encode(self) -> bytes:
        """Encode the report as a JSON array, to which later releases may append."""
        return json.dumps(self).encode()


def _decode_report(line: bytes) -> NodeReport:
    match json.loads(line):
        case [str(cluster), bool(serves), bool(reads), [int(epoch), int(number)], dict(ids), *new]:
            return NodeReport(cluster, serves, reads, (epoch, number), ids, *new[:3])
        case _:
            raise ValueError("not a report")


class Probe(NamedTuple):
    """The outcome of a probe."""

    # Why no peer connection is possible, or "".
    error: str = ""
    # Whether a node answers, but one side does not accept the other.
    is_incompatible: bool = False
    is_port_closed: bool = False
    node_id: str = ""
    process: str = ""
    report: NodeReport | None = None
    has_timed_out: bool = False

    def is_running(self) -> bool:
        """Return whether a node has answered. False does not prove that it has stopped."""
        return self.is_incompatible or not self.error


async def probe(peers: Peers, address: str) -> Probe:
    """Connect to `address` with this node's credentials, and report the outcome."""
    try:
        return await peers.slow_hosts.ask(address, partial(_probe, peers, address))
    except TimeoutError as error:
        return Probe(str(error), has_timed_out=True)


async def _probe(peers: Peers, address: str, extra_s: float) -> Probe:
    access = peers.access
    tls = access.client_tls
    handshake = PeerHandshake(access.cluster, PROBE_ID, *access.secrets, connects=True)
    try:
        reader, writer = await connect_to(
            peers.resolver,
            address,
            lambda ip, port, host: asyncio.open_connection(
                ip, port, ssl=tls, server_hostname=host if tls else None
            ),
            CONNECT_TIMEOUT_S + extra_s,
        )
    except ConnectionResetError:
        return _closed_early(has_tls_session=False)
    except OSError as error:
        causes = [describe_failure(error), peers.resolver.problem(split_host(address)[0])]
        text = ", and ".join(dict.fromkeys(filter(None, causes)))
        if isinstance(error, TimeoutError):
            raise TimeoutError(text) from None
        return Probe(
            text,
            is_incompatible=isinstance(error, ssl.SSLCertVerificationError),
            is_port_closed=isinstance(error, ConnectionRefusedError),
        )
    except ValueError:
        return Probe("the address is malformed")
    try:
        async with asyncio.timeout(ANSWER_TIMEOUT_S + extra_s):
            report = await _ask(handshake, reader, writer)
    except PeerHandshakeError as error:
        return Probe(str(error), bool(handshake.peer_id), node_id=handshake.peer_id)
    except TimeoutError:
        raise TimeoutError("the handshake timed out") from None
    except OSError, EOFError:
        return _closed_early(has_tls_session=tls is not None)
    except asyncio.LimitOverrunError, ValueError, RecursionError:
        return Probe("the handshake is malformed")
    finally:
        writer.transport.abort()
    return Probe(node_id=handshake.peer_id, process=handshake.peer_process, report=report)


async def _ask(
    handshake: PeerHandshake, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> NodeReport:
    writer.write(handshake.take_output())
    handshake.receive(await reader.readuntil())
    writer.write(handshake.take_output())
    return _decode_report(await reader.readuntil())


def _closed_early(*, has_tls_session: bool) -> Probe:
    # In TLS 1.3, a client finishes its handshake before the server has checked its certificate.
    # Without TLS, a proxy in front of a stopped node may have closed the connection.
    cause = (
        "it does not accept this node's TLS certificate"
        if has_tls_session
        else "only one of the two nodes uses cluster.tls"
    )
    text = f"it closed the connection, probably because {cause}; its log has the reason"
    return Probe(text, is_incompatible=has_tls_session)
