"""A minimal DNS server for the simulated hosts, which a fault can silence."""

import socket
import struct
from contextlib import suppress
from threading import Thread
from typing import Final

_PORT: Final = 53
_HEADER_BYTES: Final = 12
_FOUND: Final = 0x8580
_NO_SUCH_NAME: Final = 0x8583
_TYPE_A: Final = b"\0\1"
# A pointer to the question's name, type A, class IN, no caching, and four bytes of data.
_RECORD_START: Final = struct.pack(">HHHIH", 0xC000 + _HEADER_BYTES, 1, 1, 0, 4)


class NameServer:
    """Answers with the IPv4 `addresses` of host names, unless `is_silent`."""

    def __init__(self, address: str, addresses: dict[str, str]) -> None:
        self.is_silent = False
        self._addresses = addresses
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((address, _PORT))
        Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            query, sender = self._socket.recvfrom(512)
            if not self.is_silent:
                with suppress(OSError):
                    self._socket.sendto(self._answer(query), sender)

    def _answer(self, query: bytes) -> bytes:
        labels, at = [], _HEADER_BYTES
        while size := query[at]:
            labels.append(query[at + 1 : at + 1 + size].decode())
            at += 1 + size
        address, record = self._addresses.get(".".join(labels)), b""
        if address and query[at + 1 : at + 3] == _TYPE_A:
            record = _RECORD_START + socket.inet_aton(address)
        header = struct.pack(">5H", _FOUND if address else _NO_SUCH_NAME, 1, bool(record), 0, 0)
        return query[:2] + header + query[_HEADER_BYTES : at + 5] + record
