"""An external authentication back end works for AMQP, the HTTP API and `authenticate_user`."""

from base64 import b64encode

import anyio
import pika
import pytest

from amqbroker.auth import passwords
from amqbroker.auth.backends import Authenticators
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.users import User, UserStore
from amqbroker.management.errors import ManagementError
from amqbroker.server.auth.checks import authenticate
from amqbroker.testing import broker
from tests.support.admin.api import Api
from tests.support.auth.directory import Directory


@pytest.fixture(scope="module")
def running():
    with broker(management={"listeners": ["127.0.0.1:0"]}) as started:
        thread = started._require_thread()
        authenticators = thread.runner.node.broker.authenticators
        thread.call(lambda: authenticators.add("directory", Directory("bob", "guest")))
        yield started


def over_amqp(running, name, password):
    credentials = pika.PlainCredentials(name, password)
    try:
        pika.BlockingConnection(
            pika.ConnectionParameters(running.host, running.port, credentials=credentials)
        ).close()
    except pika.exceptions.ProbableAuthenticationError:
        return False
    return True


def over_http(running, name, password):
    header = "Basic " + b64encode(f"{name}:{password}".encode()).decode()
    status, _ = Api(running).ask("GET", "whoami", Authorization=header)
    return {200: True, 401: False}[status]


def by_command(running, name, password):
    thread = running._require_thread()
    arguments = {"name": name, "password": password}
    try:
        thread.run(lambda: thread.environment.commands.run("authenticate_user", arguments))
    except ManagementError:
        return False
    return True


@pytest.mark.long
@pytest.mark.parametrize("log_in", [over_amqp, over_http, by_command])
def test_external_and_internal_users_log_in_only_with_valid_passwords(running, log_in):
    for password in ("wrong", "crash", "token:guest"):
        assert not log_in(running, "bob", password)
    assert not log_in(running, "unknown", "unknown")
    assert log_in(running, "bob", "bob")
    assert log_in(running, "guest", "guest")


def test_http_commands_run_with_the_external_permissions(running):
    api = Api(running, "bob")
    assert api.ask("PUT", "exchanges/%2F/ext", {"type": "direct"})[0] == 201
    assert api.ask("PUT", "exchanges/%2F/other", {"type": "direct"})[0] == 401
    assert api.ask("PUT", "vhosts/new", {})[0] == 201


@pytest.mark.parametrize(("password", "hashes"), [(b"wrong", 1), (b"crash", 1), (b"bob", 0)])
def test_a_refused_external_login_computes_one_password_hash(monkeypatch, password, hashes):
    calls = []
    real = passwords.hash_secret
    monkeypatch.setattr(
        passwords, "hash_secret", lambda *args, **cost: calls.append(cost) or real(*args, **cost)
    )
    authenticators = Authenticators(UserStore([], []))
    authenticators.add("directory", Directory("bob"))
    anyio.run(authenticate, authenticators, Credentials("bob", password))
    assert len(calls) == hashes


def test_a_login_that_has_waited_uses_a_password_that_was_verified_meanwhile():
    # Only the cache can accept the password, because it does not match this hash.
    stored = passwords.rabbit_hash(b"other", b"salt")
    users, found = UserStore([User("ann", stored, (), {})], []), []

    async def log_in(limiter):
        found.append(await authenticate(Authenticators(users), Credentials("ann", b"pw"), limiter))

    async def main():
        limiter = anyio.CapacityLimiter(1)
        async with anyio.create_task_group() as tasks, limiter:
            tasks.start_soon(log_in, limiter)
            await anyio.wait_all_tasks_blocked()
            users.cache_password("ann", stored, b"pw")

    anyio.run(main)
    assert found == [users.get("ann")]
