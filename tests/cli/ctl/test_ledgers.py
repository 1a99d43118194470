"""`ctl ledger` and `ctl list_unroutable`."""

import json

import pika
import pytest

from tests.support.admin.ctl import invoke


@pytest.fixture
def running(running):
    """A broker whose queue `q` holds one message and has dropped two.

    A fourth message was unroutable.
    """
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("q", arguments={"x-max-length": 1})
        channel.confirm_delivery()
        for key in ("q", "q", "q", "nowhere"):
            channel.basic_publish("", key, b"m")
    return running


def test_the_ledger_of_a_queue_shows_entered_held_and_removed_messages(running):
    lines = [line.split()[:3] for line in invoke(running, "ledger", "q").output.splitlines()]
    assert lines[-3:] == [["in", "entered", "3"], ["held", "held", "1"], ["out", "overflow", "2"]]
    assert json.loads(invoke(running, "ledger", "q", "--json").stdout)["removed"] == {"overflow": 2}


def test_the_totals_of_a_node_include_deleted_queues(running):
    invoke(running, "delete_queue", "q")
    rows = json.loads(invoke(running, "ledger", "--json").stdout)
    totals = {row["reason"]: row["messages"] for row in rows}
    assert totals == {"overflow": 2, "queue_deleted": 1, "unroutable": 1}
    assert "there is no queue 'q'" in invoke(running, "ledger", "q").output


def test_unroutable_messages_are_listed_by_exchange(running):
    (row,) = json.loads(invoke(running, "list_unroutable", "--json").stdout)
    assert (row["exchange"], row["unroutable"], row["returned"]) == ("", 1, 0)
