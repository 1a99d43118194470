"""RabbitMQ with a configuration, and amqbroker with its translation, admit the same clients."""

from base64 import b64encode

import pytest
import yaml
from click.testing import CliRunner
from pika.exceptions import ProbableAuthenticationError

from amqbroker import cli
from interop.logins import servers
from tests.support.auth.service import http_service


def translated(settings, directory):
    """Return the translation of rabbitmq.conf, without its listeners on all interfaces."""
    file = directory / "rabbitmq.conf"
    file.write_text("".join(f"{key} = {value}\n" for key, value in settings.items()))
    result = CliRunner().invoke(cli.main, ["translate-config", str(file)])
    assert result.exit_code == 0, result.stderr
    sections = yaml.safe_load(result.stdout)
    return {name: sections[name] for name in sections.keys() - {"listeners", "management"}}


def test_a_translated_http_back_end_refuses_internal_and_revoked_users(
    product, pytestconfig, tmp_path
):
    with http_service() as service:
        settings = {
            "auth_backends.1": "http",
            "loopback_users": "none",
            **{f"auth_http.{key}": url for key, url in service.settings().items()},
        }
        if product == "ours":
            starting = servers.amqbroker(translated(settings, tmp_path))
        else:
            starting = servers.rabbitmq(pytestconfig, "rabbitmq_auth_backend_http", settings)
        admitted = {"ann"}
        service.respond = lambda _, fields: "allow" if fields["username"] in admitted else "deny"
        with starting as server:
            with server.connect("ann", "password") as connection:
                connection.channel().queue_declare("q", durable=True)
            admitted.clear()
            for name, password in (("ann", "password"), ("guest", "guest")):
                with pytest.raises(ProbableAuthenticationError):
                    server.connect(name, password)
            assert server.get("whoami", f"Basic {b64encode(b'guest:guest').decode()}")[0] == 401
        assert {method for method, _, _ in service.requests} == {"GET"}
