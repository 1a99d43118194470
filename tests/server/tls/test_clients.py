"""All TLS clients verify certificates in the same way, on every Python version."""

import re
import socket
from pathlib import Path

import amqbroker
from amqbroker.server.tls.clients import client_context
from amqbroker.testing import broker
from tests.support.auth.certificates import PlainAuthority


def test_a_ca_without_key_usage_or_key_identifiers_is_accepted(tmp_path):
    authority = PlainAuthority(tmp_path)
    certificate, key = authority.issue("CN=localhost")
    with (
        broker(tls_listeners=["127.0.0.1:0"], tls={"certificate": certificate, "key": key}) as node,
        socket.create_connection(("127.0.0.1", node.tls_port)) as plain,
        client_context(authority.file).wrap_socket(plain, server_hostname="localhost") as secure,
    ):
        assert secure.getpeercert()["issuer"] == ((("commonName", "plain authority"),),)


def test_no_other_module_creates_a_client_context():
    creation = re.compile(
        r"(=|return) ssl\.(create_default_context\((?!ssl\.Purpose\.CLIENT)|.*TLS_CLIENT)"
    )
    package = Path(amqbroker.__file__).parent
    found = [file for file in package.rglob("*.py") if creation.search(file.read_text())]
    # The setup commands print example code for applications.
    names = {file.name for file in found if "setup" not in file.relative_to(package).parts}
    # The downloaded script cannot import the package, so it repeats the flags.
    assert names == {"clients.py", "rabbitmqadmin.py"}
