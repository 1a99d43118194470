"""Permission checks and exclusive queue ownership."""

import pytest

from amqbroker.auth.permissions import Permissions
from amqbroker.auth.users import User
from amqbroker.errors import ACCESS_REFUSED, RESOURCE_LOCKED, ChannelException
from amqbroker.sessions.access import permissions
from amqbroker.sessions.client import Client
from tests.support.factories import make_broker, make_queue

LOCKED = (
    "cannot obtain exclusive access to locked queue 'q' in vhost '/'. It could be originally "
    "declared on another connection or the exclusive property value does not match that of the "
    "original declaration."
)


def _client(configure: str, write: str, read: str, number: int = 1) -> Client:
    client = Client(make_broker(), number, "a -> b", "127.0.0.1", 0.0)
    client.user = User("u", None, (), {"/": Permissions(configure, write, read)})
    client.vhost_name = "/"
    return client


def test_configure_write_and_read_permissions_are_independent() -> None:
    client = _client("^c", "^w", "^r")
    permissions.check(client, permissions.CONFIGURE, permissions.QUEUE, "c1")
    permissions.check(client, permissions.READ, permissions.EXCHANGE, "r1")
    with pytest.raises(ChannelException) as caught:
        permissions.check(client, permissions.WRITE, permissions.QUEUE, "c1")
    assert caught.value.code == ACCESS_REFUSED
    assert caught.value.explanation == (
        "write access to queue 'c1' in vhost '/' refused for user 'u'"
    )


def test_only_the_owner_can_access_an_exclusive_queue() -> None:
    owner, other = _client("", "", ""), _client("", "", "", 2)
    queue = make_queue()
    permissions.check_owner(other, queue, "/")
    queue.owner = owner.id
    permissions.check_owner(owner, queue, "/")
    with pytest.raises(ChannelException) as caught:
        permissions.check_owner(other, queue, "/")
    assert (caught.value.code, caught.value.explanation) == (RESOURCE_LOCKED, LOCKED)
