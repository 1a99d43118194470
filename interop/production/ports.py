"""Compares the page's table of ports with what the test machines do for a stranger."""

from __future__ import annotations

import re
import socket
import ssl
from http.client import HTTPSConnection

import pika
import pytest

from interop.production.site import MACHINES, PAGE, shell


def check_ports(machines: list[str]) -> None:
    documented = dict(re.findall(r"^\| (\d+) \|.*\| (.*) \|$", PAGE.read_text(), re.M))
    listening = {
        line.split()[3].rpartition(":")[2]: machine
        for machine in machines
        for line in shell(f"ssh {machine} ss -Hltn").splitlines()
    }
    assert listening.keys() == documented.keys(), listening
    for port, expected in documented.items():
        host = listening[port]
        if "handshake" in expected:
            _check_handshake_fails(host, int(port), _context())
            if port != "25673":
                operator = _context()
                folder = "east/operators/admin"
                operator.load_cert_chain(f"{folder}/operator.pem", f"{folder}/operator.key")
                _check_handshake_fails(host, int(port), operator)
        elif "refused login" in expected:
            tls = pika.SSLOptions(_context(), host)
            with pytest.raises(pika.exceptions.ProbableAuthenticationError):
                pika.BlockingConnection(pika.ConnectionParameters(host, port, ssl_options=tls))
        elif "401" in expected:
            for path, status in (("/", 200), ("/health/live", 200), ("/api/overview", 401)):
                connection = HTTPSConnection(host, int(port), context=_context(), timeout=30)
                connection.request("GET", path)
                assert connection.getresponse().status == status, path
        else:
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection((host, int(port)), 30)
        print(f"  {port:>5}  {expected}")


def served_certificate(host: str, port: int) -> bytes | None:
    connection = socket.create_connection((host, port), 30)
    context = _context()
    context.load_cert_chain(MACHINES / host / "etc/amqbroker/tls/node.pem")
    with context.wrap_socket(connection, server_hostname=host) as tls:
        return tls.getpeercert(binary_form=True)


def _check_handshake_fails(host: str, port: int, context: ssl.SSLContext) -> None:
    # With TLS 1.3, the client's handshake ends before the server has judged its certificate.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    connection = socket.create_connection((host, port), 30)
    with pytest.raises((ssl.SSLError, ConnectionError)) as raised:
        context.wrap_socket(connection, server_hostname=host)
    assert not isinstance(raised.value, ssl.SSLCertVerificationError), raised.value


def _context() -> ssl.SSLContext:
    context = ssl.create_default_context(cafile="east/clients/ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    return context
