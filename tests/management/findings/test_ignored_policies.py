"""A queue that ignores a whole policy because of one key is reported, with what it loses."""

import pytest

from amqbroker.management.findings.report import Findings
from amqbroker.management.policies import clear_policy, set_operator_policy, set_policy
from tests.support.admin.control import ask
from tests.support.census import recount
from tests.support.process import broker_process

DEAD = {"dead-letter-exchange": "failed"}
MIXED = DEAD | {"strict-priorities": True}
REASON = (
    "classic queues do not support strict-priorities, so they ignore all of policy 'p' and lose "
    "dead-letter-exchange"
)


def declare(ch):
    for kind in ("classic", "quorum", "stream"):
        ch.declare_queue(kind, durable=True, arguments={"x-queue-type": kind})


def reported(node):
    node.run()
    recount(node.broker)
    findings = Findings(node.broker)
    for queue in findings.pending_queues():
        findings.inspect(queue)
    return {row[2]: row[6] for row in findings.rows(wanted=["ignored_policy"]) if row[2]}


def test_the_finding_follows_the_policies_of_an_idle_queue(node, ch):
    declare(ch)
    assert reported(node) == {}
    set_policy(node.broker, "/", "p", "", MIXED)
    assert reported(node) == {"classic": REASON}
    set_policy(node.broker, "/", "remedy", "", DEAD, -1)
    assert reported(node) == {}
    clear_policy(node.broker, "/", "remedy")
    assert reported(node) == {"classic": REASON}
    clear_policy(node.broker, "/", "p")
    assert reported(node) == {}


@pytest.mark.parametrize(
    ("pattern", "priority", "apply_to"),
    [("^q", 1, "all"), ("", -1, "all"), ("", 1, "quorum_queues")],
)
def test_a_policy_that_would_not_apply_anyway_is_not_reported(
    node, ch, pattern, priority, apply_to
):
    declare(ch)
    set_policy(node.broker, "/", "other", "", {"max-length": 5})
    set_policy(node.broker, "/", "p", pattern, MIXED, priority, apply_to)
    assert reported(node) == {}


def test_a_new_stream_that_ignores_an_operator_policy_is_reported(node, ch):
    set_operator_policy(node.broker, "/", "p", "", {"message-ttl": 5, "max-length-bytes": 5})
    declare(ch)
    assert reported(node)["stream"].endswith("lose max-length-bytes")


def test_the_command_names_the_queues(tmp_path):
    with broker_process(tmp_path / "data") as process:
        declare(process.channel())
        policy = {"vhost": "/", "name": "p", "pattern": ""}
        assert "note" not in ask(process, "set_policy", **policy, definition=DEAD)["result"]
        note = ask(process, "set_policy", **policy, definition=MIXED)["result"]["note"]
        other = policy | {"name": "a", "pattern": "^q"}
        lossy = ask(process, "set_policy", **other, definition={"strict-priorities": True})
        assert "note" not in ask(process, "set_policy", **other, definition=MIXED)["result"]
    assert "policy 'p', so queues lose dead-letter-exchange: 'quorum'" in lossy["result"]["note"]
    assert note.startswith(f"{REASON}: 'classic'. ")
