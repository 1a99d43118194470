"""Shovels connect over real sockets, with TLS, and only to the addresses that they may use."""

import socket

import anyio
import pika
import pytest

from amqbroker import testing
from amqbroker.management.parameters import clear_parameter, set_parameter
from tests.support.auth.certificates import Authority
from tests.support.links.sites import shovel_value
from tests.support.polling import WAIT_S


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def broker(authority):
    """A broker whose links connect to its own listeners."""
    maker = {"name": "maker", "password": "s3cret", "tags": ["policymaker"]}
    everything = {"permissions": {"/": {"configure": ".*", "write": ".*", "read": ".*"}}}
    with testing.broker(
        tls_listeners=[{"address": "127.0.0.1:0", "mechanisms": ["PLAIN", "EXTERNAL"]}],
        tls=authority.tls(client_certificates="optional", ca_certificates=authority.file),
        users=[maker | everything],
        links={"allowed": ["127.0.0.0/8:1"]},
    ) as started:
        yield started


def outcome(broker, author="", **keys):
    """Start a shovel and return its state and reason once it is running or has failed."""
    thread = broker._require_thread()
    runner = thread.runner

    async def attempt():
        value = shovel_value(**keys)
        runner.administer(lambda core: set_parameter(core, "/", "shovel", "s", value, author))
        with anyio.fail_after(WAIT_S):
            while not (found := runner.node.relay.statuses()) or found[0].state == "starting":
                await runner.wait_turn()
        return found[0].state, found[0].reason

    return thread.run(attempt)


@pytest.fixture(autouse=True)
def _without_shovel(broker):
    yield
    thread = broker._require_thread()
    thread.call(lambda: thread.runner.administer(lambda b: clear_parameter(b, "/", "shovel", "s")))


@pytest.mark.long
def test_a_shovel_moves_messages_over_tcp_and_tls(broker, authority, tmp_path):
    (tmp_path / "password").write_text("s3cret\n")
    certificate, key = authority.issue("maker")
    source = f"amqp://maker@localhost:{broker.port}?password_file={tmp_path}/password"
    destination = (
        f"amqps://localhost:{broker.tls_port}?cacertfile={authority.file}"
        f"&certfile={certificate}&keyfile={key}&auth_mechanism=external"
    )
    assert outcome(broker, src_uri=source, dest_uri=destination) == ("running", "")
    # The total size exceeds the shovel's window.
    bodies = [bytes([number]) * 3_000_000 for number in range(5)]
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        for body in bodies:
            channel.basic_publish("", "in", body)
        deliveries = channel.consume("out", auto_ack=True, inactivity_timeout=WAIT_S)
        assert [next(deliveries)[2] for _ in bodies] == bodies


@pytest.mark.long
@pytest.mark.parametrize(
    ("uri", "reason"),
    [
        ("amqps://{login}:{tls}?verify=verify_none", ""),
        ("amqps://{login}:{tls}", "its certificate is not trusted"),
        ("amqps://{login}:{tls}?cacertfile={ca}&server_name_indication=x", "Hostname mismatch"),
        ("amqps://{login}:{tls}?cacertfile={ca}&server_name_indication=disable", ""),
        ("amqps://{login}:{tls}?server_name_indication=disable", "not trusted"),
        ("amqps://{login}:{tls}?cacertfile={ca}.missing", "authority.pem.missing"),
        ("amqps://{login}:{plain}", "cannot connect"),
        ("amqp://{login}:{tls}", "connection.start"),
        ("amqp://{login}:{plain}/missing", "NOT_ALLOWED - vhost missing not found"),
        ("amqp://{login}:{plain}?password_file={ca}.missing", "No such file or directory"),
        ("amqp://{login}:{closed}", "cannot connect: Connection refused"),
        ("amqp://{login}:{silent}?connection_timeout=1", " within 0.001 s"),
    ],
)
def test_connection_failures_are_explained(broker, authority, uri, reason):
    with socket.socket() as closed, socket.create_server(("127.0.0.1", 0)) as silent:
        closed.bind(("127.0.0.1", 0))
        ports = {"closed": closed.getsockname()[1], "silent": silent.getsockname()[1]}
        ports |= {"plain": broker.port, "tls": broker.tls_port}
        uri = uri.format(login="maker:s3cret@127.0.0.1", ca=authority.file, **ports)
        state, actual = outcome(broker, dest_uri=uri)
    assert (state, reason in actual) == ("terminated" if reason else "running", True), actual
    assert "s3cret" not in actual


def test_a_policymakers_shovel_is_checked_against_links_allowed_after_dns(broker):
    uri = f"amqp://maker:s3cret@localhost:{broker.port}"
    assert "it is not in links.allowed" in outcome(broker, "maker", dest_uri=uri)[1]
