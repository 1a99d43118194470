"""pika behind Debian's HAProxy, with both versions of the PROXY protocol and with TLS."""

import socket
import subprocess
from base64 import b64encode

import pika
import pytest
from pika.exceptions import ProbableAuthenticationError

from interop.logins.servers import Server
from tests.support.auth.certificates import Authority
from tests.support.polling import wait_until
from tests.support.ports import free_port
from tests.support.process import broker_process

# HAProxy connects from this address, so that the broker can tell it from a direct client.
BALANCER = "127.0.0.2"
SERVER_OPTIONS = {
    "version-1": "send-proxy",
    "version-2": "send-proxy-v2",
    "extensions": "send-proxy-v2 proxy-v2-options crc32c,unique-id",
}
EVERYTHING = {"/": {"configure": ".*", "write": ".*", "read": ".*"}}
USERS = [
    {"name": name, "password": name, "tags": ["administrator"], "permissions": EVERYTHING}
    for name in ("guest", "ann")
]
AS_GUEST = "Basic " + b64encode(b"guest:guest").decode()


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def http_port():
    return free_port()


@pytest.fixture(scope="module")
def broker_ports(authority, http_port, tmp_path_factory):
    """Run the broker, and return the ports of its listeners by whether they use TLS."""
    listeners = [{"address": "127.0.0.1:0", "proxy_protocol": [BALANCER]}]
    with broker_process(
        tmp_path_factory.mktemp("broker") / "data",
        listeners=listeners,
        tls_listeners=listeners,
        tls=authority.tls(),
        users=USERS,
        management={"listeners": [f"127.0.0.1:{http_port}"], "metrics_listeners": []},
    ) as process:
        yield {False: process.port, True: process.tls_port}


@pytest.fixture(scope="module")
def frontends(broker_ports, tmp_path_factory):
    """Run HAProxy, and return its ports by header format and TLS."""
    ports = {(name, tls): free_port() for name in SERVER_OPTIONS for tls in broker_ports}
    text = "defaults\n mode tcp\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n"
    for (name, tls), port in ports.items():
        text += (
            f"listen {name}-{tls}\n bind 127.0.0.1:{port}\n unique-id-format %rt\n"
            f" server broker 127.0.0.1:{broker_ports[tls]} source {BALANCER} check"
            f" {SERVER_OPTIONS[name]}\n"
        )
    file = tmp_path_factory.mktemp("haproxy") / "haproxy.cfg"
    file.write_text(text)
    with subprocess.Popen(["haproxy", "-db", "-f", file]) as process:
        try:
            wait_until(lambda: all(map(is_listening, ports.values())), "HAProxy to listen")
            yield ports
        finally:
            process.terminate()


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def connect(port, user, tls=None):
    return pika.BlockingConnection(
        pika.ConnectionParameters(
            "127.0.0.1",
            port,
            credentials=pika.PlainCredentials(user, user),
            ssl_options=tls and pika.SSLOptions(tls, "localhost"),
        )
    )


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("header", SERVER_OPTIONS)
def test_the_broker_lists_the_clients_address(http_port, frontends, authority, header, has_tls):
    port = frontends[header, has_tls]
    with connect(port, "ann", authority.client() if has_tls else None) as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.basic_publish("", queue, bytes(1_000_000))
        assert len(channel.basic_get(queue)[2]) == 1_000_000
        _, rows = Server(port, http_port).get("connections", AS_GUEST)
        (row,) = (row for row in rows if row["port"] == port)
        assert (row["peer_host"], row["ssl"]) == ("127.0.0.1", has_tls)


@pytest.mark.parametrize("header", SERVER_OPTIONS)
def test_guest_cannot_log_in_through_a_local_proxy(frontends, broker_ports, header):
    with pytest.raises(ProbableAuthenticationError, match="403"):
        connect(frontends[header, False], "guest")
    connect(broker_ports[False], "guest").close()
