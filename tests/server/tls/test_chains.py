"""Which certificate chains the broker accepts and sends."""

import ssl
from contextlib import suppress
from pathlib import Path

import pytest
from pika.exceptions import AMQPConnectionError

from amqbroker.config import Tls
from amqbroker.server.tls.certificates import make_context
from amqbroker.server.tls.expiry import PEM_CERTIFICATE
from tests.support.auth.certificates import LOOPS, Authority, PlainAuthority, running


@pytest.fixture
def authorities(tmp_path):
    """A root, and two levels of intermediate CAs below it."""
    root = Authority(tmp_path)
    first = Authority(tmp_path, "first", above=root)
    return root, first, Authority(tmp_path, "second", above=first)


def server_context(authorities, limit, trusted=1):
    file = Path(authorities[0].file).with_name("trusted.pem")
    file.write_text("".join(Path(each.file).read_text() for each in authorities[:trusted]))
    settings = authorities[0].tls(ca_certificates=str(file), client_certificates="optional")
    return make_context(Tls(**settings, intermediates_max=limit))


def handshake(server_side, client_side, session=None):
    """Run a TLS handshake in memory. Return whether the server accepts, and the client's end."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_side.wrap_bio(down, up, server_hostname="localhost", session=session)
    server = server_side.wrap_bio(up, down, server_side=True)
    is_accepted = None
    while True:
        with suppress(ssl.SSLWantReadError):
            client.do_handshake()
        if is_accepted is not None:
            return is_accepted, client
        try:
            server.do_handshake()
            is_accepted = True
        except ssl.SSLCertVerificationError:
            is_accepted = False
        except ssl.SSLWantReadError:
            pass


@pytest.mark.parametrize("trusted", [1, 3])
@pytest.mark.parametrize("limit", [0, 1])
def test_intermediate_cas_count_towards_the_chain_depth_limit_even_if_they_are_trusted(
    authorities, limit, trusted
):
    server = server_context(authorities, limit, trusted)
    clients = [authorities[0].client(each.issue("ann")) for each in authorities]
    assert [handshake(server, each)[0] for each in clients] == [True, limit >= 1, False]
    assert handshake(server, authorities[0].client())[0]


@pytest.mark.parametrize(("level", "is_accepted"), [(1, True), (2, False)])
def test_a_resumed_tls_session_gets_the_same_chain_check_result_as_its_first_handshake(
    authorities, level, is_accepted
):
    server = server_context(authorities, 1)
    client = authorities[0].client(authorities[level].issue("ann"))
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    session = handshake(server, client)[1].session
    result, resumed = handshake(server, client, session)
    assert (result, resumed.session_reused) == (is_accepted, True)


@pytest.mark.parametrize("loop", LOOPS)
def test_a_listener_refuses_a_certificate_chain_that_is_too_long(authorities, loop, tmp_path):
    root, first, second = authorities
    tls = root.tls(ca_certificates=root.file, client_certificates="required", intermediates_max=1)
    with running(loop, tmp_path, tls=tls) as broker:
        broker.connect(root.client(first.issue("ann"))).close()
        with pytest.raises((AMQPConnectionError, OSError)):
            broker.connect(root.client(second.issue("ann")))
        broker.expect_log("its chain is longer than tls.intermediates_max (1)")


def bundle(directory, *files):
    path = directory / "bundle.pem"
    path.write_text("".join(Path(file).read_text() for file in files))
    return str(path)


def without_chain(identity):
    file = Path(identity[0])
    file.write_text(PEM_CERTIFICATE.findall(file.read_text())[0])
    return identity


@pytest.mark.parametrize("is_complete", [False, True])
def test_complete_chains_trust_only_root_cas(authorities, is_complete, tmp_path):
    root, first, _ = authorities
    rootless = Authority(tmp_path, "rootless", above=Authority(tmp_path, "other"))
    own = PlainAuthority(tmp_path).identity()
    file = bundle(tmp_path, root.file, first.file, rootless.file, own[0])
    settings = root.tls(ca_certificates=file, client_certificates="required")
    server = make_context(Tls(**settings, complete_chains=is_complete))
    for identity in (root.issue("ann"), first.issue("bob"), without_chain(first.issue("cy"))):
        assert handshake(server, root.client(identity))[0]
    for identity in (rootless.issue("eve"), own):
        assert handshake(server, root.client(identity))[0] != is_complete


def test_complete_chains_take_the_brokers_intermediates_from_the_ca_file(authorities, tmp_path):
    root, first, second = authorities
    identity = without_chain(second.issue("broker"))
    file = bundle(tmp_path, first.file, second.file)
    complete = Tls(*identity, ca_certificates=file, complete_chains=True)
    assert handshake(make_context(complete), root.client())[0]
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(make_context(Tls(*identity, ca_certificates=file)), root.client())
