"""pika, aio-pika and the HTTP API, with the same tokens on amqbroker and on RabbitMQ."""

import asyncio
import time

import aio_pika
import pytest
from pika.exceptions import (
    ChannelClosedByBroker,
    ConnectionClosedByBroker,
    ProbableAccessDeniedError,
    ProbableAuthenticationError,
)

from interop.logins import servers
from interop.logins.identity_provider import identity_provider

EVERYTHING = "configure:*/* write:*/*/* read:*/*/*"
# The provider rounds the time of issue down, so a token may expire up to a second earlier.
SHORT_LIFETIME_S = 3


@pytest.fixture(scope="module")
def provider():
    with identity_provider() as running:
        yield running


@pytest.fixture(scope="module")
def server(product, provider, pytestconfig, tmp_path_factory):
    if product == "ours":
        oauth = {"issuer": provider.issuer, "resource_server_id": "rabbitmq"}
        starting = servers.amqbroker({"auth": {"oauth": oauth}})
    else:
        # RabbitMQ downloads keys only over HTTPS, so it gets the key as a file.
        file = tmp_path_factory.mktemp("keys") / "provider.pem"
        settings = {
            "auth_backends.1": "rabbit_auth_backend_oauth2",
            "auth_oauth2.resource_server_id": "rabbitmq",
            f"auth_oauth2.signing_keys.{provider.save_public_key(file)}": file,
        }
        starting = servers.rabbitmq(pytestconfig, "rabbitmq_auth_backend_oauth2", settings)
    with starting as running:
        yield running


def test_pika_renews_its_token(server, provider):
    with server.connect("", provider.token(EVERYTHING, lifetime=SHORT_LIFETIME_S)) as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        connection.update_secret(provider.token(EVERYTHING), "renewal")
        connection.sleep(SHORT_LIFETIME_S + 1)
        channel.confirm_delivery()
        channel.basic_publish("", queue, b"after the first token has expired")
        assert channel.basic_get(queue)[0] is not None


def test_aio_pika_renews_its_token(server, provider):
    async def run():
        token = provider.token(EVERYTHING, lifetime=SHORT_LIFETIME_S)
        async with await aio_pika.connect(host="127.0.0.1", port=server.port, password=token) as c:
            channel = await c.channel()
            queue = await channel.declare_queue(exclusive=True)
            await c.update_secret(provider.token(EVERYTHING), reason="renewal")
            await asyncio.sleep(SHORT_LIFETIME_S + 1)
            await channel.default_exchange.publish(aio_pika.Message(b"m"), queue.name)
            return (await queue.get(no_ack=True)).body

    assert asyncio.run(run()) == b"m"


def test_an_expired_token_is_refused_for_operations_and_logins(server, provider):
    token = provider.token(EVERYTHING, lifetime=SHORT_LIFETIME_S)
    connection = server.connect("", token)
    time.sleep(SHORT_LIFETIME_S + 1)
    # RabbitMQ leaves the connection open, and refuses its next operation.
    refusal = ChannelClosedByBroker if server.is_rabbitmq else ConnectionClosedByBroker
    with pytest.raises(refusal, match="expired"):
        connection.channel().queue_declare("", exclusive=True)
    if connection.is_open:
        connection.close()
    with pytest.raises(ProbableAuthenticationError):
        server.connect("", token)


def test_a_renewal_can_take_permissions_away(server, provider):
    with server.connect("", provider.token(EVERYTHING)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("amq.direct", "key", b"")
        connection.update_secret(provider.token("read:*/*"), "renewal")
        with pytest.raises(ChannelClosedByBroker, match="403"):
            channel.basic_publish("amq.fanout", "key", b"")


def test_renewing_with_an_invalid_token_closes_the_connection(server, provider):
    connection = server.connect("", provider.token(EVERYTHING))
    with pytest.raises(ConnectionClosedByBroker, match=r"530.*New secret was refused"):
        connection.update_secret(provider.token(EVERYTHING, audience="other"), "renewal")


@pytest.mark.parametrize(
    ("scopes", "exchange", "key", "is_allowed"),
    [
        ("write:%2F/amq.default", "", "q", True),
        ("write:*/amq.d*t", "amq.direct", "q", True),
        ("write:*/amq.d", "amq.direct", "q", False),
        ("read:*/* configure:*/*", "amq.direct", "q", False),
        ("write:*/*", "amq.topic", "a.b", False),
        ("write:*/*/a.*", "amq.topic", "a.b", True),
        ("write:*/*/a.*", "amq.topic", "b.a", False),
        ("write:*/*/{sub}.*", "amq.topic", "service.a", True),
        ("write:*/*/{sub}.*", "amq.topic", "other.a", False),
    ],
)
def test_scopes_decide_where_a_client_may_publish(
    server, provider, scopes, exchange, key, is_allowed
):
    with server.connect("ignored", provider.token(scopes)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        if is_allowed:
            channel.basic_publish(exchange, key, b"")
        else:
            with pytest.raises(ChannelClosedByBroker, match="403"):
                channel.basic_publish(exchange, key, b"")


def test_a_token_for_another_audience_or_vhost_is_refused(server, provider):
    with pytest.raises(ProbableAuthenticationError):
        server.connect("", provider.token(EVERYTHING, audience="other"))
    with pytest.raises(ProbableAccessDeniedError):
        server.connect("", provider.token("read:other/*"))


def test_the_http_api_takes_bearer_tokens(server, provider):
    status, user = server.get("whoami", f"Bearer {provider.token('tag:monitoring')}")
    assert (status, user["name"], user["tags"]) == (200, "service", ["monitoring"])
    assert server.get("users", f"Bearer {provider.token('tag:monitoring')}")[0] == 401
    assert server.get("whoami", f"Bearer {provider.token(EVERYTHING)}")[0] == 401
