"""Real ZooKeeper servers that hang, deny access, require TLS or serve several users."""

import subprocess
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import anyio
import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError, NotEmptyError
from kazoo.security import make_digest_acl

from amqbroker.cluster.membership.coordinator import CoordinatorError, VersionedValue
from amqbroker.cluster.membership.zookeeper import ZooKeeper, ZooKeeperSettings
from amqbroker.config import Tls
from amqbroker.server.tls import make_client_context
from tests.support.auth.certificates import Authority
from tests.support.cluster.processes import Processes
from tests.support.cluster.zookeeper import SETTINGS, RealZooKeeper, is_installed
from tests.support.ports import free_port

pytestmark = pytest.mark.skipif(not is_installed(), reason="Debian's zookeeper is not installed")


@contextmanager
def running(folder, **settings):
    server = RealZooKeeper(folder / "zookeeper", **settings)
    try:
        server.start_all()
        yield server
    finally:
        server.stop()


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """One server for tests that leave it as it is."""
    with running(tmp_path_factory.mktemp("one")) as server:
        yield server


def ask(coordinator, question, seconds=10):
    """What `question` finds out with an open coordinator."""

    async def asked():
        with anyio.fail_after(seconds):
            await coordinator.open()
            try:
                return await question(coordinator)
            finally:
                await coordinator.close()

    return anyio.run(asked)


async def read(coordinator):
    """The value, once there is an answer."""
    while True:
        try:
            return await coordinator.read()
        except CoordinatorError:
            await anyio.sleep(0.02)


async def trouble(coordinator):
    """Why there is no answer."""
    with pytest.raises(CoordinatorError) as caught:
        await coordinator.read()
    return str(caught.value)


def test_servers_here_have_the_settings_that_are_recommended():
    page = Path(__file__).parents[3] / "docs" / "CLUSTER.md"
    assert "\n".join(SETTINGS) in page.read_text()


def test_a_server_that_hangs_is_left_for_another_one(tmp_path):
    # However long it lets sessions last.
    with running(tmp_path, servers=3, settings=["minSessionTimeout=20000"]) as servers:

        async def question(coordinator):
            await read(coordinator)
            assert await coordinator.write(b"kept", 1)
            (used,) = (number for number in range(3) if servers.connections(number) == 1)
            servers.hang(used)
            with anyio.fail_after(8):
                assert await read(coordinator) == VersionedValue(b"kept", 1)

        ask(ZooKeeper(ZooKeeperSettings(servers.hosts, "/amqbroker/east")), question, 30)


def test_a_server_that_refused_a_user_is_asked_again(tmp_path):
    provider = "-Dzookeeper.DigestAuthenticationProvider.enabled"
    with running(tmp_path, options=[f"{provider}=false"]) as server:
        access = ZooKeeperSettings(server.hosts, "/amqbroker/east", "ann", "secret")

        async def question(coordinator):
            said = await trouble(coordinator)
            assert f"ZooKeeper at {server.hosts} rejected cluster.zookeeper.user" in said
            server.kill()
            server.options = [f"{provider}=true"]
            server.start()
            assert await read(coordinator) is None

        ask(ZooKeeper(access), question, 19)


# TLS.


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    """A server that shows a certificate and wants one; `port` is the one for TLS."""
    folder = tmp_path_factory.mktemp("secure")
    authority = Authority(folder)
    certificate, key = authority.issue("zookeeper")
    command = ["openssl", "pkcs8", "-topk8", "-nocrypt", "-in", key]
    both = folder / "both.pem"
    both.write_bytes(subprocess.check_output(command) + Path(certificate).read_bytes())
    port = free_port()
    settings = [
        f"secureClientPort={port}",
        "secureClientPortAddress=127.0.0.1",
        "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
        f"ssl.keyStore.location={both}",
        f"ssl.trustStore.location={authority.file}",
    ]
    with running(folder, settings=settings) as server:
        server.authority = authority
        server.secure_host = f"127.0.0.1:{port}"
        yield server


def test_a_node_shows_a_certificate_whose_key_is_in_the_same_file(secure, tmp_path):
    certificate, key = secure.authority.issue("node")
    both = tmp_path / "node.pem"
    both.write_bytes(Path(certificate).read_bytes() + Path(key).read_bytes())
    tls = {"ca_certificates": secure.authority.file, "certificate": str(both)}
    with Processes(tmp_path, secure) as cluster:
        settings = {"hosts": [secure.secure_host], "user": "ann", "password": "secret", "tls": tls}
        cluster.start("a", zookeeper=settings)


def test_untrusted_server_receives_no_password(secure, tmp_path, monkeypatch):
    # The system believes that one.
    monkeypatch.setenv("SSL_CERT_FILE", secure.authority.file)
    said = refused(secure, Authority(tmp_path).file)
    assert said.startswith(f"TLS error connecting to ZooKeeper at {secure.secure_host}")
    assert "certificate verify failed" in said


def test_a_node_without_a_certificate_learns_why_it_is_refused(secure):
    assert "bad certificate" in refused(secure, secure.authority.file)


def refused(secure, authorities):
    """Why a node that believes these authorities gets no answer."""
    context = partial(make_client_context, Tls(ca_certificates=authorities))
    access = ZooKeeperSettings(secure.secure_host, "/amqbroker/east", "ann", "secret", context)
    return ask(ZooKeeper(access), trouble)


# Users.


def written(server, path, user="", data=b"new"):
    """What a node with this user writes as the next version; the trouble if it cannot."""

    async def question(coordinator):
        found = await coordinator.read()
        return await coordinator.write(data, 1 if found is None else found.version + 1)

    access = ZooKeeperSettings(server.hosts, path, user, "secret" if user else "")
    try:
        return ask(ZooKeeper(access), question)
    except CoordinatorError as error:
        return str(error)


@contextmanager
def kazoo(server, user="", **settings):
    """Another client."""
    if user:
        settings["auth_data"] = [("digest", f"{user}:secret")]
        settings["default_acl"] = [make_digest_acl(user, "secret", all=True)]
    client = KazooClient(server.hosts, **settings)
    client.start()
    try:
        yield client
    finally:
        client.stop()
        client.close()


def is_closed(server, path):
    """Whether nobody but its user can read, change or delete a register."""
    with kazoo(server) as anybody:
        for attempt in (anybody.get, anybody.get_children, lambda path: anybody.set(path, b"")):
            with suppress(NoAuthError):
                attempt(path)
                return False
        with suppress(NoAuthError, NotEmptyError):
            anybody.delete(path)
            return False
        with suppress(NoAuthError):
            anybody.delete(path, recursive=True)
            return False
    return True


@pytest.mark.parametrize("first", ["", "ann"])
def test_each_cluster_has_a_user_of_its_own(server, first):
    parent = f"/each{first}"
    assert written(server, f"{parent}/north", first) is True
    assert written(server, f"{parent}/east", "ann") is True
    assert written(server, f"{parent}/west", "bob") is True
    assert "denied access to" in written(server, f"{parent}/west", "ann")
    assert is_closed(server, f"{parent}/east")
    assert is_closed(server, f"{parent}/west")
    assert is_closed(server, f"{parent}/north") == bool(first)
    # Its own user can remove it.
    with kazoo(server, "bob") as bob:
        bob.delete(f"{parent}/west", recursive=True)
    assert written(server, f"{parent}/west", "carl") is True


def test_zookeeper_user_added_later_protects_the_cluster(server):
    assert written(server, "/later/east") is True
    assert written(server, "/later/east", "ann") is True
    assert is_closed(server, "/later/east")
    assert written(server, "/later/east", "ann") is True


def test_nodes_get_a_user_one_after_the_other(server, tmp_path):
    with Processes(tmp_path, server) as cluster:
        cluster.start_all("ab")
        settings = {"hosts": cluster.hosts, "user": "ann", "password": "secret"}
        for name in "ba":
            node = cluster.start(name, zookeeper=settings)
            node.expect_log("nodes of the cluster: a, b;")
            assert not node.find_log("denied access to")
        assert is_closed(server, f"/amqbroker/{cluster.name}")


def test_a_register_of_the_first_version_lets_other_clusters_in(server):
    with kazoo(server, "ann") as client:
        client.create("/first/east", b"old", makepath=True)
    said = written(server, "/first/west", "bob")
    assert "/first in ZooKeeper is restricted to another cluster's user" in said
    assert written(server, "/first/east", "ann") is True
    assert written(server, "/first/west", "bob") is True
    assert is_closed(server, "/first/east")
