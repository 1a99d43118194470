"""Control commands for users, virtual hosts, policies and parameters."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.admin.control import ask, error_of, rows
from tests.support.process import BrokerProcess, broker_process


@pytest.fixture
def process(tmp_path: Path) -> Iterator[BrokerProcess]:
    with broker_process(tmp_path / "data") as made:
        yield made


def run_ok(process: BrokerProcess, command: str, **arguments: object) -> object:
    """Run a command that must succeed, and return its result."""
    answer = ask(process, command, **arguments)
    assert "result" in answer, answer
    return answer["result"]


@pytest.mark.long
def test_access_changes_survive_a_crash(process: BrokerProcess, tmp_path: Path) -> None:
    run_ok(process, "add_vhost", name="v", description="mine", default_queue_type="quorum")
    run_ok(process, "add_user", name="ann", password="s3cret", tags=["monitoring"])
    run_ok(process, "set_permissions", vhost="v", name="ann", configure=".*", write=".*", read=".*")
    topic = {"exchange": "amq.topic", "write": "^a", "read": ".*"}
    run_ok(process, "set_topic_permissions", vhost="v", name="ann", **topic)
    run_ok(process, "set_user_limits", name="ann", limits={"max-connections": 9})
    run_ok(process, "set_vhost_limits", name="v", limits={"max-queues": 5})
    definition = {"max-length": 5}
    run_ok(process, "set_policy", vhost="v", name="p", pattern="^q", definition=definition)
    run_ok(process, "set_operator_policy", vhost="v", name="o", pattern="", definition=definition)
    run_ok(process, "set_parameter", vhost="v", component="federation", name="s", value=[1])
    run_ok(process, "set_global_parameter", name="g", value=None)
    process.end()
    with broker_process(tmp_path / "data") as again:
        assert ["ann", ["monitoring"]] in rows(again, "list_users")
        assert rows(again, "list_user_permissions", name="ann") == [["v", ".*", ".*", ".*"]]
        topics = rows(again, "list_user_topic_permissions", name="ann")
        assert topics == [["v", "amq.topic", "^a", ".*"]]
        assert rows(again, "list_user_limits") == [["ann", {"max-connections": 9}]]
        assert rows(again, "list_vhost_limits") == [["v", {"max-queues": 5}]]
        assert rows(again, "list_policies", columns=["name", "definition"]) == [["p", definition]]
        assert rows(again, "list_operator_policies", columns=["name"]) == [["o"]]
        assert rows(again, "list_parameters") == [["federation", "s", [1]]]
        assert ["g", None] in rows(again, "list_global_parameters")
        assert run_ok(again, "authenticate_user", name="ann", password="s3cret") == {}
        again.raw().handshake("ann", "s3cret", "v")


@pytest.mark.long
def test_access_changes_can_be_cleared_and_deleted(process: BrokerProcess) -> None:
    run_ok(process, "add_vhost", name="v")
    run_ok(process, "add_user", name="ann", password="one")
    run_ok(process, "change_password", name="ann", password="two")
    assert error_of(ask(process, "authenticate_user", name="ann", password="one")) == (
        "bad-data",
        "user 'ann' - invalid credentials",
    )
    run_ok(process, "authenticate_user", name="ann", password="two")
    run_ok(process, "clear_password", name="ann")
    assert error_of(ask(process, "authenticate_user", name="ann", password="two"))[0] == "bad-data"
    run_ok(process, "set_user_tags", name="ann", tags=["a", "b"])
    run_ok(process, "clear_user_limits", name="ann")
    run_ok(process, "set_permissions", vhost="v", name="ann", configure="", write="", read="")
    run_ok(process, "clear_permissions", vhost="v", name="ann")
    run_ok(process, "clear_topic_permissions", vhost="v", name="ann")
    run_ok(process, "clear_vhost_limits", name="v")
    for kind in ("policy", "operator_policy"):
        run_ok(process, f"set_{kind}", vhost="v", name="p", pattern="", definition={"expires": 9})
        run_ok(process, f"clear_{kind}", vhost="v", name="p")
        assert error_of(ask(process, f"clear_{kind}", vhost="v", name="p"))[0] == "not-found"
    run_ok(process, "set_parameter", vhost="v", component="federation", name="s", value=1)
    run_ok(process, "clear_parameter", vhost="v", component="federation", name="s")
    run_ok(process, "set_global_parameter", name="g", value=1)
    run_ok(process, "clear_global_parameter", name="g")
    run_ok(process, "delete_vhost", name="v")
    run_ok(process, "delete_user", name="ann")
    assert error_of(ask(process, "delete_user", name="ann")) == (
        "no-such-user",
        'User "ann" does not exist',
    )
    assert rows(process, "list_vhosts") == [["/"]]


def test_add_user_needs_a_password_or_a_valid_hash(process: BrokerProcess) -> None:
    code, text = error_of(ask(process, "add_user", name="ann"))
    assert (code, text) == (
        "bad-argument",
        "either a non-empty password or a password hash is required",
    )
    # The password is test12: the example of RabbitMQ's documentation.
    stored = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR"
    run_ok(process, "add_user", name="ann", password_hash=stored)
    run_ok(process, "authenticate_user", name="ann", password="test12")
    assert error_of(ask(process, "add_user", name="bob", password_hash="x"))[0] == "bad-argument"


def test_changing_a_configured_user_or_vhost_returns_a_note(tmp_path: Path) -> None:
    users = [{"name": "ann", "password": "a"}]
    with broker_process(tmp_path / "data", users=users, vhosts=[{"name": "v"}]) as process:
        for command, arguments in (
            ("set_user_tags", {"name": "ann", "tags": ["x"]}),
            ("set_vhost_limits", {"name": "v", "limits": {}}),
        ):
            result = run_ok(process, command, **arguments)
            assert isinstance(result, dict)
            assert "is set in the configuration" in result["note"]
