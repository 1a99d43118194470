"""Listeners with the PROXY protocol, with and without TLS, on both event loops."""

import pytest

from amqbroker import extras
from amqbroker.config import ConfigError, load
from amqbroker.server.sockets.listeners import StartConfigError
from amqbroker.testing import broker, cluster
from tests.server.sockets.proxy_protocol import (
    BALANCER,
    LISTENERS,
    LOCAL,
    UNKNOWN,
    connect,
    version_1,
    version_2,
)
from tests.support.admin.api import Api
from tests.support.auth.certificates import LOOPS, Authority, running

EVERYTHING = {"/": {"configure": ".*", "write": ".*", "read": ".*"}}
USERS = [{"name": name, "password": name, "permissions": EVERYTHING} for name in ("guest", "ann")]


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module", params=LOOPS)
def server(request, authority, tmp_path_factory):
    with running(
        request.param,
        tmp_path_factory.mktemp("broker"),
        listeners=LISTENERS,
        tls_listeners=LISTENERS,
        tls=authority.tls(),
        users=USERS,
    ) as started:
        yield started


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("version", [version_1, version_2])
def test_the_log_shows_the_client_address_from_the_proxy_header(
    server, authority, version, has_tls
):
    host = f"203.0.113.{version.__name__[-1]}{has_tls:d}"
    port, tls = (server.tls_port, authority.client()) if has_tls else (server.port, None)
    peer = connect(port, version(host), tls=tls)
    peer.handshake("ann", "ann")
    peer.close()
    line = server.expect_log(f"connection {host}:1234 -> 192.0.2.1:5672 opened: user 'ann'")
    assert f"through load balancer {BALANCER}" in line


@pytest.mark.parametrize(
    "header", [version_1("127.0.0.1"), version_2("::1", "::1"), UNKNOWN, LOCAL], ids=range(4)
)
def test_a_proxied_client_never_counts_as_a_loopback_client(server, header):
    peer = connect(server.port, header)
    peer.greet()
    peer.log_in("guest", "guest")
    peer.expect_connection_close(403)
    peer.drop()


def test_a_client_outside_the_proxy_networks_needs_no_header(server):
    peer = connect(server.port, b"", source="127.0.0.1")
    peer.handshake("guest", "guest")
    peer.close()


def test_a_header_from_an_untrusted_address_is_refused(server):
    peer = connect(server.port, b"", source="127.0.0.1")
    peer.send_raw(version_1("203.0.113.99"))
    line = server.expect_log("header from an address that is not listed in proxy_protocol")
    assert "203.0.113.99" not in line
    peer.drop()


def test_a_trusted_address_must_send_a_header(server):
    peer = connect(server.port, b"AMQP\x00\x00\x09\x01")
    peer.expect_dropped()
    server.expect_log(f"{BALANCER} must send a PROXY protocol header, but it is missing")
    peer.drop()


@pytest.mark.long
def test_an_unfinished_header_times_out(caplog):
    with broker(listeners=LISTENERS, limits={"handshake_timeout_s": 1}) as started:
        peer = connect(started.port, b"PROXY TCP4 ")
        peer.expect_dropped()
        peer.drop()
    assert "PROXY protocol header, but none arrived within 1 s" in caplog.text


def test_listings_show_the_proxied_address_after_listeners_are_resumed():
    with broker(
        listeners=LISTENERS, management={"listeners": ["127.0.0.1:0"], "metrics_listeners": []}
    ) as started:
        thread = started._require_thread()
        for command in ("suspend_listeners", "resume_listeners"):
            thread.run(lambda name=command: thread.environment.commands.run(name, {}))
        users = thread.runner.node.broker.users
        thread.call(users.loopback_users.clear)
        peer = connect(started.port, version_2("203.0.113.7"))
        peer.handshake()
        (row,) = Api(started).get("connections")
        assert (row["peer_host"], row["peer_port"], row["host"]) == (
            "203.0.113.7",
            1234,
            "192.0.2.1",
        )
        peer.close()


@pytest.mark.long
def test_every_cluster_node_sees_the_proxied_client_address():
    events_for_all = {"event_readers": "permitted"}
    with cluster(2, listeners=LISTENERS, users=USERS, auth=events_for_all) as nodes:
        first, second = (int(url.rpartition(":")[2].partition("/")[0]) for url in nodes.urls)
        for port in (first, second):
            guest = connect(port, version_1("127.0.0.1"))
            guest.greet()
            guest.log_in("guest", "guest")
            guest.expect_connection_close(403)
            guest.drop()
        local = connect(first, b"", source="127.0.0.1")
        local.handshake()
        events = local.open_channel()
        events.declare_queue("events", exclusive=True)
        events.declare_queue("q", durable=True)
        events.bind("events", "amq.rabbitmq.event", "connection.created")
        events.bind("events", "amq.rabbitmq.event", "consumer.created")
        proxied = connect(second, version_2("203.0.113.7"))
        proxied.handshake("ann", "ann")
        proxied.open_channel().consume("q")
        events.wait_ready("events", 2)
        headers = [events.must_get("events").properties.headers for _ in range(2)]
        # The consumer's event comes from the queue's node.
        assert {each.get("peer_host") or each["connection"] for each in headers} == {
            "203.0.113.7",
            "203.0.113.7:1234 -> 192.0.2.1:5672",
        }
        proxied.close()
        local.close()


def test_a_missing_proxy_extra_prevents_startup(monkeypatch):
    monkeypatch.setitem(extras.MODULES_BY_EXTRA, "proxy", ("not_installed",))
    with (
        pytest.raises(StartConfigError, match="the extra 'proxy'"),
        broker(listeners=LISTENERS),
    ):
        pass


@pytest.mark.parametrize("network", ["balancer.example", "10.0.0.1/24", "10.0.0.0/33"])
def test_an_invalid_network_is_reported_with_its_line(network):
    text = f"listeners:\n- address: 0.0.0.0\n  proxy_protocol:\n  - ::1\n  - {network}\n"
    with pytest.raises(ConfigError, match=r"file:5: listeners\[0\].proxy_protocol\[1\]: expected"):
        load(text, "file")
