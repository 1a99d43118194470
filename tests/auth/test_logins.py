"""Round-robin scheduling of pending password checks."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.auth.logins import LoginQueue, PasswordCheck, address_group
from tests.support.node import MemoryNode
from tests.support.peer import Peer

ATTACKER, CLIENT = "192.0.2.1", "192.0.2.2"


def check(number: int) -> PasswordCheck:
    return PasswordCheck(number, None, b"")


def taken(logins: LoginQueue) -> list[int]:
    found = []
    while (next_one := logins.take()) is not None:
        found.append(next_one.connection_id)
    return found


def test_password_checks_alternate_between_addresses() -> None:
    logins = LoginQueue()
    for number in range(1000):
        logins.add(ATTACKER, "guest", check(number))
    logins.add(CLIENT, "ann", check(5000))
    logins.add(CLIENT, "ann", check(5001))
    assert taken(logins)[:5] == [0, 5000, 1, 5001, 2]
    assert logins.take() is None


def test_password_checks_alternate_between_users_of_one_address() -> None:
    logins = LoginQueue()
    for number in range(1000):
        logins.add(ATTACKER, "guest", check(number))
    logins.add(ATTACKER, "ann", check(5000))
    assert taken(logins)[:3] == [0, 5000, 1]


def test_password_checks_alternate_between_passwords_of_one_user() -> None:
    logins = LoginQueue()
    for number in range(1000):
        logins.add(CLIENT, "ann", PasswordCheck(number, None, b"old"))
    logins.add(CLIENT, "ann", PasswordCheck(5000, None, b"new"))
    assert taken(logins) == [0, 5000, *range(1, 1000)]


@given(
    st.lists(st.tuples(st.sampled_from(["a", "b", "c"]), st.sampled_from(["x", "y"])), max_size=30)
)
def test_each_check_is_taken_once_and_in_order_per_address_and_user(
    arrivals: list[tuple[str, str]],
) -> None:
    logins = LoginQueue()
    for number, (host, user) in enumerate(arrivals):
        logins.add(host, user, check(number))
    order = taken(logins)
    assert sorted(order) == list(range(len(arrivals)))
    for one in set(arrivals):
        mine = [number for number in order if arrivals[number] == one]
        assert mine == sorted(mine)


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        ("192.0.2.1", "192.0.2.1", True),
        ("192.0.2.1", "192.0.2.2", False),
        ("192.0.2.1", "::ffff:192.0.2.1", True),
        ("2001:db8::1", "2001:db8::2:3:4:5", True),
        ("2001:db8::1", "2001:db8:0:1::1", False),
        ("fe80::1%eth0", "fe80::2%eth0", True),
        ("", "", True),
        ("", "192.0.2.1", False),
    ],
)
def test_addresses_are_grouped_by_ipv4_host_or_ipv6_prefix(
    one: str, other: str, same: bool
) -> None:
    assert (address_group(one) == address_group(other)) is same


def test_the_password_of_a_timed_out_login_is_not_checked(node: MemoryNode) -> None:
    node.paused = True
    peers = [Peer(node.transport()) for _ in range(3)]
    node.paused = False
    for peer in peers:
        peer.greet()
    node.paused = True
    for peer in peers:
        peer.log_in("guest", "wrong")
    node.hand_over()
    (first,) = node.node.take_password_checks(1)
    node.now += 11.0
    node.node.fire_timers(node.now)
    late = Peer(node.transport())
    assert node.node.take_password_checks(5) == []
    node.node.password_checked(first, False, node.now)
    node.paused = False
    late.handshake()
    assert late.is_alive()


def test_simultaneous_logins_share_one_hash(node: MemoryNode) -> None:
    logins = [("::1", "guest"), ("::1", "guest"), ("::1", "wrong"), (CLIENT, "guest")]
    peers = [Peer(node.transport(host)) for host, _ in logins]
    for peer in peers:
        peer.greet()
    node.paused = True
    for peer, (_, password) in zip(peers, logins, strict=True):
        peer.log_in("guest", password)
    node.hand_over()
    (first,) = node.node.take_password_checks(1)
    assert not first.is_verified
    node.node.password_checked(first, True, node.now)
    others = sorted(node.node.take_password_checks(3), key=lambda each: each.connection_id)
    assert [each.is_verified for each in others] == [True, False, False]
    node.paused = False
