"""Compares the page's table of ports with what the test machines do for a stranger."""

import json
import re
import socket
import ssl
from http.client import HTTPSConnection
from itertools import product
from pathlib import Path

import pika
import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError

from amqbroker.server.cluster.handshake import PROBE_ID, PeerHandshake, PeerHandshakeError
from interop.production.site import MACHINES, PAGE, shell


def check_ports(machines: list[str]) -> None:
    documented = dict(re.findall(r"^\| (\d+) \|.*\| (.*) \|$", PAGE.read_text(), re.M))
    listening = {
        line.split()[3].rpartition(":")[2]: machine
        for machine in machines
        for line in shell(f"ssh root@{machine} ss -Hltn").splitlines()
    }
    assert listening.keys() - {"22"} == documented.keys(), listening
    for port, expected in documented.items():
        host = listening[port]
        if "certificate" in expected:
            _check_handshake_fails(host, int(port), _context())
            if port != "25673":
                operator = _context()
                folder = "east/operators/admin"
                operator.load_cert_chain(f"{folder}/operator.pem", f"{folder}/operator.key")
                _check_handshake_fails(host, int(port), operator)
        elif expected.endswith("login"):
            tls = pika.SSLOptions(_context(), host)
            with pytest.raises(pika.exceptions.ProbableAuthenticationError):
                pika.BlockingConnection(pika.ConnectionParameters(host, port, ssl_options=tls))
        elif "probes" in expected:
            for path, status in (("/", 200), ("/health/live", 200), ("/api/overview", 401)):
                connection = HTTPSConnection(host, int(port), context=_context(), timeout=30)
                connection.request("GET", path)
                assert connection.getresponse().status == status, path
        else:
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection((host, int(port)), 30)
        print(f"  {port:>5}  {expected}")


def check_old_keys(old: str, machines: list[str]) -> None:
    """Try a copy of the directory from before a replacement of keys."""
    shell(f"mkdir {old}/node && tar -C {old}/node -xf {old}/mq1.tgz")
    pairs = [[f"{old}/node/tls/{name}.pem"] for name in ("node", "control")]
    pairs.append([f"{old}/operators/admin/operator.{suffix}" for suffix in ("pem", "key")])
    plan = json.loads(Path(old, "plan.json").read_text())
    for host in machines:
        listening = re.findall(r":(2567[23]|2281|[23]888) ", shell(f"ssh root@{host} ss -Hltn"))
        for port, pair in product(listening, pairs):
            context = _context()
            context.load_cert_chain(*pair)
            _check_handshake_fails(host, int(port), context)
        former = ssl.create_default_context(cafile=f"{old}/clients/ca.pem")
        for port in (5671, 15671):
            with pytest.raises(ssl.SSLCertVerificationError):
                former.wrap_socket(socket.create_connection((host, port), 30), server_hostname=host)
        print(f"  {host} refuses the old certificates on {', '.join(sorted(listening))}")
    # The secret and the password must also fail together with a current certificate.
    context, pair = _context(), str(MACHINES / "mq1/etc/amqbroker/tls/node.pem")
    context.load_cert_chain(pair)
    for host in machines:
        handshake = PeerHandshake("east", PROBE_ID, plan["secret"].encode(), connects=True)
        plain = socket.create_connection((host, 25672), 30)
        with context.wrap_socket(plain, server_hostname=host) as tls:
            tls.sendall(handshake.take_output())
            with pytest.raises(PeerHandshakeError, match="secret differs"):
                handshake.receive(tls.makefile("rb").readline())
    client = KazooClient(
        "mq1:2281", use_ssl=True, certfile=pair, keyfile=pair, ca="east/clients/ca.pem"
    )
    client.start(60)
    client.add_auth("digest", f"east:{plan['zookeeper_password']}")
    for path in ("/amqbroker/east", "/amqbroker/east/guard", "/amqbroker"):
        with pytest.raises(NoAuthError):
            client.set(path, b"")
    client.stop()
    print("  the old secret and ZooKeeper password are refused")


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
