"""The mutual authentication handshake that opens every connection between cluster nodes.

The connecting node sends first. Each message is the protocol prefix followed by one line of JSON.
Both sides prove that they know the cluster secret with an HMAC over two fresh nonces, so the secret
is never sent and a recorded handshake cannot be replayed.

    connects   amqbroker-cluster {"version", "cluster", "id", "nonce", "process"}
    accepts    amqbroker-cluster {"version", "cluster", "id", "nonce", "process", "proof", "proofs"}
    connects   amqbroker-cluster {"proof"}

While the secret is being changed, a node has two. The accepting node proves each in `proofs`, and
the connecting node answers with one that they share. `process` tells apart two processes with the
same id. Releases before 0.6 know only `proof`. Without it, a node could not learn their version,
and would blame the secret instead of naming the release to install.

A connection with the id `probe` is no peer. It receives one more line, and is closed (probe.py).
"""

import hashlib
import hmac
import json
from secrets import token_hex
from typing import Final

PROTOCOL_PREFIX: Final = b"amqbroker-cluster "
VERSION: Final = 1
LINE_BYTES_MAX: Final = 4096
PROBE_ID: Final = "probe"
INITIATOR_ROLE: Final = "connects"
ACCEPTOR_ROLE: Final = "accepts"


class PeerHandshakeError(ValueError):
    """The peer could not be authenticated as a node of this cluster."""


class PeerHandshake:
    """One side of the handshake between two nodes, without any I/O."""

    def __init__(
        self, cluster: str, own_id: str, *secrets: bytes, connects: bool, process: str = ""
    ) -> None:
        self.peer_id = ""
        self.peer_process = ""
        self._cluster = cluster
        self._own_id = own_id
        self._secrets = secrets
        self._process = process
        self._is_initiator = connects
        self._nonce = token_hex(16)
        self._peer_nonce = ""
        self._buffer = b""
        self.output = b""
        # The bytes received after the end of the handshake.
        self.leftover_bytes = b""
        if connects:
            self._send(self._introduction())

    def receive(self, data: bytes) -> bool:
        """Process input, and return True once the peer is authenticated as `peer_id`.

        Raises PeerHandshakeError.
        """
        self._buffer += data
        prefix = self._buffer[: len(PROTOCOL_PREFIX)]
        if not PROTOCOL_PREFIX.startswith(prefix):
            raise PeerHandshakeError("the peer is not a cluster node")
        line, end, rest = self._buffer.partition(b"\n")
        if not end:
            if len(line) > LINE_BYTES_MAX:
                raise PeerHandshakeError(f"the handshake exceeds {LINE_BYTES_MAX} bytes")
            return False
        self._buffer = rest
        message = _parse_message(line[len(PROTOCOL_PREFIX) :])
        if not self._peer_nonce:
            self._accept_introduction(message)
            if not self._is_initiator:
                proofs = [self._proof(secret, ACCEPTOR_ROLE) for secret in self._secrets]
                self._send({**self._introduction(), "proof": proofs[-1], "proofs": proofs})
                return self.receive(b"") if self._buffer else False
            shared = self._verify_proof(message, ACCEPTOR_ROLE)
            self._send({"proof": self._proof(shared, INITIATOR_ROLE)})
        else:
            self._verify_proof(message, INITIATOR_ROLE)
        self.leftover_bytes, self._buffer = self._buffer, b""
        return True

    def take_output(self) -> bytes:
        """Return and clear the pending output."""
        data, self.output = self.output, b""
        return data

    def _introduction(self) -> dict[str, object]:
        return {
            "version": VERSION,
            "cluster": self._cluster,
            "id": self._own_id,
            "nonce": self._nonce,
            "process": self._process,
        }

    def _send(self, payload: dict[str, object]) -> None:
        self.output += PROTOCOL_PREFIX + json.dumps(payload).encode() + b"\n"

    def _accept_introduction(self, message: dict[str, object]) -> None:
        if message.get("version") != VERSION:
            raise PeerHandshakeError(
                f"it uses version {message.get('version')!r} of the cluster protocol, "
                f"but this node uses version {VERSION}"
            )
        if message.get("cluster") != self._cluster:
            raise PeerHandshakeError(
                f"it belongs to the cluster {message.get('cluster')!r}, but this node belongs to "
                f"{self._cluster!r}"
            )
        peer_id, nonce = message.get("id"), message.get("nonce")
        if not isinstance(peer_id, str) or not isinstance(nonce, str) or not peer_id or not nonce:
            raise PeerHandshakeError("the handshake has no node id or nonce")
        if peer_id == self._own_id:
            raise PeerHandshakeError("it is this node itself, or has a copy of its data directory")
        self.peer_id = peer_id
        self.peer_process = str(message.get("process", ""))
        self._peer_nonce = nonce

    def _verify_proof(self, message: dict[str, object], role: str) -> bytes:
        """Return the first of this node's secrets that the peer has proved."""
        listed = message.get("proofs")
        given = listed if isinstance(listed, list) else [message.get("proof")]
        proofs = [each for each in given if isinstance(each, str) and each.isascii()]
        for secret in self._secrets:
            expected = self._proof(secret, role)
            if any(hmac.compare_digest(proof, expected) for proof in proofs):
                return secret
        raise PeerHandshakeError("its cluster.secret differs from this node's")

    def _proof(self, secret: bytes, role: str) -> str:
        """Return the HMAC by which the side in `role` proves that it knows the cluster secret."""
        own, peer = (self._own_id, self._nonce), (self.peer_id, self._peer_nonce)
        first, second = (own, peer) if self._is_initiator else (peer, own)
        payload = json.dumps([role, self._cluster, *first, *second]).encode()
        return hmac.new(secret, payload, hashlib.sha256).hexdigest()


def _parse_message(line: bytes) -> dict[str, object]:
    try:
        message = json.loads(line)
    except ValueError, RecursionError:
        raise PeerHandshakeError("the handshake is malformed") from None
    if not isinstance(message, dict):
        raise PeerHandshakeError("the handshake is malformed")
    return message
