"""Every client method is refused when any permission that it needs is missing."""

import re

import pytest
from pamqp import base
from pamqp.commands import Basic, Queue

from amqbroker.sessions.handlers import HANDLERS
from tests.support import wire
from tests.support.auth.method_permissions import CASES, PERMISSIONS, Attempt, Need, send

# Methods that need no permission, because they name no queue or exchange.
FREE = {
    *("Channel.Flow", "Access.Request"),
    *("Basic.Qos", "Basic.Cancel", "Basic.Nack", "Basic.Reject"),
    *("Basic.Recover", "Basic.RecoverAsync"),
    *("Confirm.Select", "Tx.Select", "Tx.Commit", "Tx.Rollback"),
}
# Methods that the broker parses directly, without a method object.
BY_HAND = {"Basic.Publish"}

DENIALS = [
    pytest.param(name, need, id=f"{name}, without {need.permission} on {need.kind} {need.name}")
    for name, case in CASES.items()
    for need in case.needs
]


@pytest.fixture
def attempt() -> Attempt:
    return Attempt()


def test_the_permission_table_covers_every_client_method() -> None:
    known = {name_of(kind) for kind in HANDLERS} | BY_HAND
    tried = {name_of(type(case.method())) for case in CASES.values()}
    assert known == tried | FREE
    assert not tried & FREE


def name_of(kind: type[base.Frame]) -> str:
    """Return pamqp's name for a method."""
    return kind.name


@pytest.mark.parametrize(("name", "need"), DENIALS)
def test_method_without_permission_has_no_effect(attempt: Attempt, name: str, need: Need) -> None:
    """All other permissions are granted."""
    patterns = dict.fromkeys(PERMISSIONS, ".*")
    patterns[need.permission] = f"^(?!{re.escape(need.name)}$)"
    ch = attempt.allow(patterns)
    before = attempt.state()
    method = CASES[name].method()
    send(ch, method)
    ch.expect_channel_close(
        403,
        f"ACCESS_REFUSED - {need.permission} access to {need.kind} '{need.name}' in vhost '/' "
        "refused for user 'ann'",
        method=type(method),
    )
    assert attempt.state() == before


@pytest.mark.parametrize("name", CASES)
def test_the_listed_permissions_are_sufficient(attempt: Attempt, name: str) -> None:
    case = CASES[name]
    patterns = {
        permission: "|".join(
            f"^{re.escape(need.name)}$" for need in case.needs if need.permission == permission
        )
        for permission in PERMISSIONS
    }
    ch = attempt.allow(patterns)
    send(ch, case.method())
    if case.answer is not None:
        ch.expect(case.answer)
    elif name == "basic.get":
        assert ch._message(Basic.GetOk).body == b"1"
    else:
        ch.expect_nothing()


def test_passive_declare_is_allowed_without_permission(attempt: Attempt) -> None:
    ch = attempt.allow(dict.fromkeys(PERMISSIONS, "^other$"))
    assert ch.exchange_exists("x")
    assert ch.queue_exists("q")


@pytest.mark.parametrize("pattern", ["", "^$"])
def test_an_empty_pattern_allows_nothing(attempt: Attempt, pattern: str) -> None:
    ch = attempt.allow(dict.fromkeys(PERMISSIONS, pattern))
    for case in CASES.values():
        send(ch, case.method())
        ch.expect_channel_close(403)
        ch.open()


@pytest.mark.parametrize("name", ["Q", "q ", "q\0", "qq", "\u0430"])
def test_a_lookalike_of_an_allowed_name_is_refused(attempt: Attempt, name: str) -> None:
    ch = attempt.allow(dict.fromkeys(PERMISSIONS, "^q$"))
    before = attempt.state()
    ch.peer.send_raw(wire.queue_declare(ch.number, name, {}))
    ch.expect_channel_close(403)
    assert attempt.state() == before


@pytest.mark.parametrize("name", ["q\n", "q\r", "\nq", "q\r\n"])
def test_line_breaks_are_stripped_before_permission_checks(attempt: Attempt, name: str) -> None:
    ch = attempt.allow(dict.fromkeys(PERMISSIONS, "^q$"))
    before = attempt.state()
    ch.peer.send_raw(wire.queue_declare(ch.number, name, {}))
    assert ch.expect(Queue.DeclareOk).queue == "q"
    assert attempt.state() == before
