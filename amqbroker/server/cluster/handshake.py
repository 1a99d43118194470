"""How two nodes of a cluster make sure of each other before anything else passes between them.

The one that connects speaks first; each message is a line of JSON behind the word that names the
protocol. Both prove that they know the cluster's secret, without saying it, for two numbers that
were drawn for this connection; so nothing that somebody has overheard is of use.

    connects   amqbroker-cluster {"version", "cluster", "id", "nonce"}
    accepts    amqbroker-cluster {"version", "cluster", "id", "nonce", "proof"}
    connects   amqbroker-cluster {"proof"}
"""

from __future__ import annotations

import hashlib
import hmac
import json
import secrets
from typing import Final

WORD: Final = b"amqbroker-cluster "
VERSION: Final = 1
LINE_BYTES_MAX: Final = 4096
CONNECTS: Final = "connects"
ACCEPTS: Final = "accepts"


class PeerHandshakeError(ValueError):
    """The other side is no node of this cluster; the text says why."""


class PeerHandshake:
    """One side of a greeting. `receive` returns True once the other side is known as `peer_id`."""

    def __init__(self, cluster: str, own_id: str, secret: bytes, *, connects: bool) -> None:
        self.peer_id = ""
        self._cluster = cluster
        self._own_id = own_id
        self._secret = secret
        self._connects = connects
        self._nonce = secrets.token_hex(16)
        self._peer_nonce = ""
        self._buffer = b""
        self.output = b""
        # What came behind the greeting.
        self.rest = b""
        if connects:
            self._say(self._introduction())

    def receive(self, data: bytes) -> bool:
        """Bytes from the other side. Raises GreetingError."""
        self._buffer += data
        word = self._buffer[: len(WORD)]
        if not WORD.startswith(word):
            raise PeerHandshakeError("what came is not from a node of a cluster")
        line, end, rest = self._buffer.partition(b"\n")
        if not end:
            if len(line) > LINE_BYTES_MAX:
                raise PeerHandshakeError(f"the greeting has more than {LINE_BYTES_MAX} octets")
            return False
        self._buffer = rest
        said = _read(line[len(WORD) :])
        if not self._peer_nonce:
            self._meet(said)
            if not self._connects:
                self._say({**self._introduction(), "proof": self._proof(ACCEPTS)})
                return self.receive(b"") if self._buffer else False
            self._check(said, ACCEPTS)
            self._say({"proof": self._proof(CONNECTS)})
        else:
            self._check(said, CONNECTS)
        self.rest, self._buffer = self._buffer, b""
        return True

    def take_output(self) -> bytes:
        """Take the bytes that are to be sent."""
        data, self.output = self.output, b""
        return data

    def _introduction(self) -> dict[str, object]:
        return {
            "version": VERSION,
            "cluster": self._cluster,
            "id": self._own_id,
            "nonce": self._nonce,
        }

    def _say(self, words: dict[str, object]) -> None:
        self.output += WORD + json.dumps(words).encode() + b"\n"

    def _meet(self, said: dict[str, object]) -> None:
        if said.get("version") != VERSION:
            raise PeerHandshakeError(
                f"it speaks version {said.get('version')!r} of the protocol between nodes, "
                f"this node {VERSION}"
            )
        if said.get("cluster") != self._cluster:
            raise PeerHandshakeError(
                f"it belongs to the cluster {said.get('cluster')!r}, this node to {self._cluster!r}"
            )
        peer_id, nonce = said.get("id"), said.get("nonce")
        if not isinstance(peer_id, str) or not isinstance(nonce, str) or not peer_id or not nonce:
            raise PeerHandshakeError("the greeting names no node")
        if peer_id == self._own_id:
            raise PeerHandshakeError("it is this node itself, or has a copy of its data folder")
        self.peer_id = peer_id
        self._peer_nonce = nonce

    def _check(self, said: dict[str, object], role: str) -> None:
        proof = said.get("proof")
        if not isinstance(proof, str) or not hmac.compare_digest(
            proof.encode(), self._proof(role).encode()
        ):
            raise PeerHandshakeError("its cluster.secret is not that of this node")

    def _proof(self, role: str) -> str:
        """The proof that only a node with the secret can make in this role on this connection."""
        own, peer = (self._own_id, self._nonce), (self.peer_id, self._peer_nonce)
        first, second = (own, peer) if self._connects else (peer, own)
        words = json.dumps([role, self._cluster, *first, *second]).encode()
        return hmac.new(self._secret, words, hashlib.sha256).hexdigest()


def _read(line: bytes) -> dict[str, object]:
    try:
        said = json.loads(line)
    except (ValueError, RecursionError):
        raise PeerHandshakeError("the greeting cannot be read") from None
    if not isinstance(said, dict):
        raise PeerHandshakeError("the greeting cannot be read")
    return said
