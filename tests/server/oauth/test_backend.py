"""Tokens on a running broker, over AMQP and HTTP."""

from base64 import b64encode
from types import SimpleNamespace

import pika
import pytest

from amqbroker.management.errors import ManagementError
from amqbroker.testing import broker, cluster
from tests.support.admin.api import Api
from tests.support.auth.provider import API_ONLY, EVERYTHING, Issuer
from tests.support.polling import wait_until


def connect(running, token):
    credentials = pika.PlainCredentials("ignored", token)
    return pika.BlockingConnection(
        pika.ConnectionParameters(running.host, running.port, credentials=credentials)
    )


def ask(running, token, method, path, body=None):
    return Api(running).ask(method, path, body, Authorization=f"Bearer {token}")


def test_a_large_token_is_accepted_over_amqp_and_http(running, trusted):
    token = trusted.token(f"{EVERYTHING} tag:management", padding="x" * 48_000)
    connect(running, token).close()
    assert ask(running, token, "GET", "whoami") == (200, {"name": "svc", "tags": ["management"]})


def test_a_token_is_accepted_as_an_http_basic_password(running, trusted):
    header = "Basic " + b64encode(f"guest:{trusted.token('tag:management')}".encode()).decode()
    assert Api(running).ask("GET", "whoami", Authorization=header)[1]["name"] == "svc"


def test_whitespace_around_a_token_is_ignored(running, trusted):
    with connect(running, trusted.token() + "\n") as connection:
        connection.update_secret(f" {trusted.token()}\r\n", "read from a file")


def test_an_opaque_token_is_explained_in_the_log(running, caplog):
    with pytest.raises(pika.exceptions.ProbableAuthenticationError):
        connect(running, "opaque")
    # The line is logged after the refusal is sent, so let the broker finish its turn.
    running.queues()
    assert "the password is not a JSON Web Token" in caplog.text


def test_a_token_does_not_authenticate_another_user_name(running, trusted):
    thread = running._require_thread()

    def authenticate(name):
        arguments = {"name": name, "password": trusted.token()}
        return thread.run(lambda: thread.environment.commands.run("authenticate_user", arguments))

    assert authenticate("svc") == authenticate("") == {}
    with pytest.raises(ManagementError, match="the token belongs to user 'svc'"):
        authenticate("guest")


def test_a_reload_drops_a_withdrawn_signing_key():
    with (
        Issuer().serving() as issuer,
        broker(auth={"oauth": issuer.settings()}, management=API_ONLY) as running,
    ):
        token = issuer.token("tag:management")
        assert ask(running, token, "GET", "whoami")[0] == 200
        issuer.rotate_key()
        thread = running._require_thread()
        thread.run(lambda: thread.environment.commands.run("reload", {}))
        wait_until(lambda: ask(running, token, "GET", "whoami")[0] == 401, "a refused token")


def test_a_token_renewal_waits_for_a_rotated_signing_key(running, trusted):
    with connect(running, trusted.token()) as connection:
        trusted.rotate_key()
        connection.update_secret(trusted.token(), "rotated")
        connection.channel().queue_declare("", exclusive=True)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [({"lifetime_s": -5}, "the token expired"), ({"sub": "guest"}, "also named 'guest'")],
)
def test_a_refusal_is_logged_without_the_token(running, trusted, caplog, changes, reason):
    token = trusted.token(f"{EVERYTHING} tag:administrator", **changes)
    with pytest.raises(pika.exceptions.ProbableAuthenticationError):
        connect(running, token)
    assert ask(running, token, "GET", "whoami")[0] == 401
    assert caplog.text.count(reason) == 2
    assert not any(part in caplog.text for part in token.split("."))


def test_a_password_in_a_bearer_header_is_refused(running):
    assert ask(running, "guest", "GET", "whoami")[0] == 401


def test_scopes_limit_the_http_api(running, trusted):
    token = trusted.token("tag:management configure:%2F/mine* write:%2F/amq.topic/mine")
    assert ask(running, token, "PUT", "queues/%2F/mine", {})[0] == 201
    assert ask(running, token, "PUT", "queues/%2F/other", {})[0] == 401
    assert ask(running, token, "GET", "users")[0] == 401


@pytest.mark.parametrize(
    ("key", "headers", "status"),
    [("mine", {}, 200), ("other", {}, 401), ("mine", {"BCC": ["other"]}, 401)],
)
def test_topic_permissions_apply_to_http_publishes(running, trusted, key, headers, status):
    token = trusted.token("tag:management write:%2F/amq.topic/mine")
    message = {"routing_key": key, "properties": {"headers": headers}}
    message |= {"payload": "", "payload_encoding": "string"}
    assert ask(running, token, "POST", "exchanges/%2F/amq.topic/publish", message)[0] == status


def test_an_external_users_connections_can_be_closed_by_name(running, trusted):
    connection = connect(running, trusted.token(sub="leaver"))
    assert Api(running).ask("DELETE", "connections/username/leaver")[0] == 204
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        connection.channel()


@pytest.mark.long
def test_token_permissions_apply_to_http_requests_forwarded_to_other_nodes(trusted):
    token = trusted.token("tag:management configure:*/mine* read:*/mine* write:*/amq.default")
    settings = {"auth": {"oauth": trusted.settings()}, "management": API_ONLY}
    with cluster(2, **settings) as started:
        ports = [node.wait().http_listeners[0]["port"] for node in started._nodes.values()]
        nodes = [SimpleNamespace(management_url=f"http://127.0.0.1:{port}") for port in ports]
        for number, node in enumerate(nodes):
            # The dead-letter exchange is checked only by the controller.
            forbidden = {"arguments": {"x-dead-letter-exchange": "amq.direct"}}
            _, error = ask(node, token, "PUT", "queues/%2F/mine", forbidden)
            assert "refused for user 'svc'" in error["reason"]
            assert ask(node, token, "PUT", f"queues/%2F/mine{number}", {})[0] == 201
        for node in nodes:
            move = {"destination": "mine1"}
            assert ask(node, token, "POST", "queues/%2F/mine0/move", move)[0] == 200
