"""The pods' network and its name server. No packet can leave it."""

import os
import random
import socket
import struct
import time
from typing import Final

from interop.kubernetes.control_plane import SITE
from interop.production.site import shell

# With this variable, the pods have only IPv6 addresses.
IS_IPV6: Final = bool(os.environ.get("PODS_IPV6"))
FAMILY: Final = socket.AF_INET6 if IS_IPV6 else socket.AF_INET
PREFIX, MASK = ("fd77::", "/64 nodad") if IS_IPV6 else ("10.77.0.", "/24")
GATEWAY: Final = f"{PREFIX}1"
DOMAIN: Final = "svc.cluster.local"
# CoreDNS keeps its answers this long, including the negative ones.
CACHE_S: Final = 30


def resolver(namespace: str) -> str:
    search = f"{namespace}.{DOMAIN} {DOMAIN} cluster.local"
    return f"nameserver {GATEWAY}\nsearch {search}\noptions ndots:5\n"


def create() -> None:
    (SITE / "resolv.conf").write_text(resolver("default"))
    shell(f"""
        mount --bind {SITE}/resolv.conf /etc/resolv.conf
        ip link set lo up
        ip link add pods address 02:00:00:00:00:01 type bridge
        ip addr add {GATEWAY}{MASK} dev pods
        ip link set pods up
    """)


class NameServer:
    """In place of routing, a Service's name resolves to one of its ready pods, without a cache."""

    def __init__(self) -> None:
        self.pods: dict[str, str] = {}
        self.services: dict[str, list[str]] = {}
        self._cache: dict[str, tuple[float, str]] = {}

    def _resolve(self, name: str) -> str:
        if ready := self.services.get(name):
            return random.choice(ready)
        if name not in self._cache or self._cache[name][0] < time.monotonic():
            self._cache[name] = time.monotonic() + CACHE_S, self.pods.get(name, "")
        return self._cache[name][1]

    def run(self) -> None:
        server = socket.socket(FAMILY, socket.SOCK_DGRAM)
        server.bind((GATEWAY, 53))
        while True:
            query, sender = server.recvfrom(512)
            labels, at = [], 12
            while size := query[at]:
                labels.append(query[at + 1 : at + 1 + size].decode())
                at += 1 + size
            address, record = self._resolve(".".join(labels)), b""
            kind = 28 if IS_IPV6 else 1  # AAAA or A
            if address and query[at + 2] == kind:
                packed = socket.inet_pton(FAMILY, address)
                record = struct.pack(">HHHIH", 0xC00C, kind, 1, 5, len(packed)) + packed
            header = struct.pack(">5H", 0x8580 if address else 0x8583, 1, bool(record), 0, 0)
            server.sendto(query[:2] + header + query[12 : at + 5] + record, sender)
