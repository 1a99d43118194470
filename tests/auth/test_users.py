"""User permissions, loopback restrictions, and the cache of verified passwords."""

import pytest

from amqbroker.auth.passwords import rabbit_hash
from amqbroker.auth.permissions import CONFIGURE, EXCHANGE, QUEUE, READ, WRITE, Permissions
from amqbroker.auth.users import User, UserStore, is_loopback
from amqbroker.errors import ACCESS_REFUSED, ChannelException

HASH = rabbit_hash(b"secret", b"salt")
OTHER_HASH = rabbit_hash(b"another", b"salt")


def make(password_hash: str | None = HASH) -> User:
    return User("u", password_hash, ("monitoring",), {"/": Permissions("^a", "amq.default", "")})


def test_permissions_apply_per_virtual_host() -> None:
    user = make()
    assert user.may_access_vhost("/")
    assert not user.may_access_vhost("other")
    assert user.has_permission(CONFIGURE, QUEUE, "abc", "/")
    assert not user.has_permission(CONFIGURE, QUEUE, "abc", "other")
    assert not user.has_permission(READ, QUEUE, "abc", "/")
    assert user.has_permission(WRITE, EXCHANGE, "", "/")
    assert not user.has_permission(WRITE, QUEUE, "", "/")


def test_a_denied_permission_raises_403_naming_the_resource() -> None:
    make().check(CONFIGURE, QUEUE, "abc", "/")
    with pytest.raises(ChannelException) as caught:
        make().check(READ, QUEUE, "q", "/")
    assert caught.value.code == ACCESS_REFUSED
    assert caught.value.explanation == "read access to queue 'q' in vhost '/' refused for user 'u'"


def test_an_invalid_password_hash_is_refused() -> None:
    with pytest.raises(ValueError, match="invalid password hash"):
        make("c2VjcmV0")


def test_the_store_adds_finds_and_removes_users_by_name() -> None:
    store = UserStore([make()], ["guest"])
    assert store.get("u") is not None
    assert store.get("v") is None
    assert store.password_hash("u") == HASH
    assert store.password_hash("v") is None
    store.put(User("v", None, (), {}))
    assert list(store.users) == ["u", "v"]
    assert store.password_hash("v") is None
    store.remove("u")
    store.remove("u")
    assert list(store.users) == ["v"]


def test_only_a_cached_password_matches_the_cache() -> None:
    store = UserStore([make()], [])
    assert not store.matches_cached_password("u", b"secret")
    assert not store.matches_cached_password("u", b"")
    store.cache_password("u", HASH, b"secret")
    assert store.matches_cached_password("u", b"secret")
    assert not store.matches_cached_password("u", b"other")
    assert not store.matches_cached_password("v", b"secret")


def test_a_password_change_clears_the_cached_password() -> None:
    store = UserStore([make()], [])
    store.cache_password("u", HASH, b"secret")
    store.put(make(OTHER_HASH))
    assert not store.matches_cached_password("u", b"secret")


def test_a_verification_that_finishes_after_a_change_is_not_cached() -> None:
    store = UserStore([make()], [])
    store.put(make(OTHER_HASH))
    store.cache_password("u", HASH, b"secret")
    assert not store.matches_cached_password("u", b"secret")
    store.remove("u")
    store.cache_password("u", HASH, b"secret")
    assert not store.matches_cached_password("u", b"secret")


@pytest.mark.parametrize(
    ("host", "loopback"),
    [
        ("127.0.0.1", True),
        ("127.9.9.9", True),
        ("::1", True),
        ("::ffff:127.0.0.1", True),
        ("", True),
        ("10.0.0.1", False),
        ("::ffff:10.0.0.1", False),
        ("fe80::1%eth0", False),
        ("localhost.example", False),
    ],
)
def test_loopback_users_may_connect_only_from_loopback_addresses(host: str, loopback: bool) -> None:
    assert is_loopback(host) is loopback
    store = UserStore([], ["guest"])
    assert store.may_connect_from("guest", host) is loopback
    assert store.may_connect_from("other", host)
