"""The same HTTP service behind amqbroker and RabbitMQ, which must send it the same requests."""

import json
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection

import pytest
from pika.exceptions import (
    ChannelClosedByBroker,
    ProbableAccessDeniedError,
    ProbableAuthenticationError,
)

from interop.logins import servers
from tests.support.auth.service import http_service, usual_response


@pytest.fixture(scope="module")
def shared_service():
    with http_service() as running:
        yield running


@pytest.fixture
def service(shared_service):
    shared_service.requests.clear()
    shared_service.respond = usual_response
    return shared_service


@pytest.fixture(scope="module")
def server(product, shared_service, pytestconfig):
    urls = shared_service.settings()
    if product == "ours":
        starting = servers.amqbroker({"auth": {"http": urls}})
    else:
        settings = {
            "auth_backends.1": "internal",
            "auth_backends.2": "http",
            "auth_http.http_method": "post",
            **{f"auth_http.{key}": url for key, url in urls.items()},
        }
        starting = servers.rabbitmq(pytestconfig, "rabbitmq_auth_backend_http", settings)
    with starting as running:
        yield running


def test_both_brokers_send_the_service_the_same_requests(server, service):
    name = "ann &=+"
    with server.connect(name, name) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True)
        channel.queue_bind("q", "amq.topic", "a.*")
        channel.basic_publish("amq.topic", "a.b", b"by topic")
        channel.basic_publish("", "q", b"by name")
        assert channel.basic_get("q")[2] == b"by topic"

    user = {"username": name, "vhost": "/", "tags": "management"}
    variables = {"variable_map.username": name, "variable_map.vhost": "/"}

    def check(permission, resource, resource_name, **more):
        fields = {**user, "resource": resource, "name": resource_name, "permission": permission}
        return "POST", "topic" if more else "resource", {**fields, **more}

    assert service.requests == [
        ("POST", "user", {"username": name, "password": name}),
        ("POST", "vhost", {**user, "ip": "127.0.0.1"}),
        check("configure", "queue", "q"),
        check("write", "queue", "q"),
        check("read", "exchange", "amq.topic"),
        check("read", "topic", "amq.topic", routing_key="a.*", **variables),
        check("write", "exchange", "amq.topic"),
        check("write", "topic", "amq.topic", routing_key="a.b", **variables),
        check("write", "exchange", "amq.default"),
        check("read", "queue", "q"),
    ]


@pytest.mark.parametrize("response", ["deny", (500, "allow")])
def test_a_denial_or_service_error_refuses_the_login(server, service, response):
    service.respond = lambda kind, fields: response
    with pytest.raises(ProbableAuthenticationError):
        server.connect(f"bob {response}", "password")


def test_a_denied_virtual_host_gets_530(server, service):
    service.respond = lambda kind, fields: "allow" if kind == "user" else "deny"
    with pytest.raises(ProbableAccessDeniedError, match="530"):
        server.connect("carol", "carol")


def test_a_denied_queue_or_routing_key_gets_403(server, service):
    with server.connect("dave", "dave") as connection:
        with pytest.raises(ChannelClosedByBroker, match=r"403.*access to queue 'forbidden'"):
            connection.channel().queue_declare("forbidden", durable=True)
        channel = connection.channel()
        channel.confirm_delivery()
        with pytest.raises(ChannelClosedByBroker, match=r"403.*access to topic 'forbidden'"):
            channel.basic_publish("amq.topic", "forbidden", b"")


def test_the_http_api_uses_the_tags_from_the_service(server, service):
    login = "Basic " + b64encode(b"erin:erin").decode()
    status, identity = server.get("whoami", login)
    assert (status, identity["name"], identity["tags"]) == (200, "erin", ["management"])
    assert server.get("queues/%2F", login)[0] == 200
    assert server.get("users", login)[0] == 401


def test_only_rabbitmq_sends_a_mistyped_internal_password_to_the_service(server, service):
    with pytest.raises(ProbableAuthenticationError):
        server.connect("guest", "mistyped")
    assert bool(service.requests) is server.is_rabbitmq


def test_only_rabbitmq_accepts_a_word_that_starts_with_allow(server, service):
    service.respond = lambda kind, fields: "allowed nobody" if kind == "user" else "allow"
    if server.is_rabbitmq:
        server.connect("frank", "frank").close()
    else:
        with pytest.raises(ProbableAuthenticationError):
            server.connect("frank", "frank")


def test_the_auth_challenge_and_binding_locations_match_rabbitmq(server):
    connection = HTTPConnection("127.0.0.1", server.http_port, timeout=20)
    with closing(connection):
        connection.request("GET", "/api/overview")
        with connection.getresponse() as response:
            assert response.headers["WWW-Authenticate"] == 'Basic realm="RabbitMQ Management"'
    headers = {"Authorization": f"Basic {b64encode(b'guest:guest').decode()}"}
    for key, location in (("new", "new"), ("", "~"), ("a.#/", "a.%2523%252F")):
        with closing(connection):
            path, body = "/api/bindings/%2F/e/amq.topic/e/amq.fanout", {"routing_key": key}
            connection.request("POST", path, json.dumps(body), headers)
            assert connection.getresponse().headers["Location"] == f"amq.fanout/{location}"
