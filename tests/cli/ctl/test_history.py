"""`ctl list_events` and `ctl list_history`."""

import json

import pytest

from amqbroker.testing import broker
from tests.support.admin.api import Api
from tests.support.admin.ctl import invoke
from tests.support.history import MANAGEMENT
from tests.support.polling import wait_until


@pytest.fixture(scope="module")
def running():
    with broker(management=MANAGEMENT) as found:
        Api(found).put("queues/%2F/jobs", {"durable": True})
        Api(found).ask("DELETE", "queues/%2F/jobs")
        found.restart()
        yield found


def test_list_events_names_who_deleted_a_queue(running):
    lines = invoke(running, "list_events", "jobs", "--since", "1h", "--important").stdout
    row = lines.splitlines()[-1].split()
    assert row[1:7] == ["delete_queue", "/", "jobs", "guest", "http", "127.0.0.1"]
    assert row[-1] == "messages=0"
    assert "declare_queue" not in lines
    earlier = invoke(running, "list_events", "--until", "2020-01-01T00:00Z", "--json")
    assert json.loads(earlier.stdout) == []


def test_list_history_is_empty_before_the_first_start(running):
    def counts():
        points = json.loads(invoke(running, "list_history", "--since", "10m", "--json").stdout)
        return [point["messages_ready"] for point in points]

    # In the first second of a minute, the range ends before that minute.
    wait_until(lambda: 0 in counts(), "the current minute is listed")
    found = counts()
    assert (found[0], len(found) in (10, 11)) == (None, True)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (("list_events", "--since", "yesterday"), "expected an age"),
        (("list_events", "--count", "0"), "count must be a number from 1 to 1000"),
        (("list_history", "--since", "1h", "--until", "2h"), "--since must be earlier"),
        (("list_history", "--since", "7d", "--step", "1"), "at most 1440 parts"),
    ],
)
def test_bad_arguments_are_explained(running, arguments, text):
    result = invoke(running, *arguments)
    assert result.exit_code != 0
    assert text in result.stderr
