"""`ctl` commands that find, count and delete messages."""

import json

import pika
import pytest

from tests.support.admin.ctl import invoke


@pytest.fixture
def channel(running):
    """A channel of a broker whose queue `q` has the tasks t0 to t4. The channel holds t0."""
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("q")
        for number in range(5):
            headers = {"id": f"t{number}", "task": "mail" if number else "bill"}
            channel.basic_publish("", "q", f"body-{number}", pika.BasicProperties(headers=headers))
        channel.basic_get("q")
        yield channel


pytestmark = pytest.mark.usefixtures("channel")


def test_search_messages_shows_the_place_and_the_holder(running):
    shown = invoke(running, "search_messages", "id:t0").stdout
    for text in ("queue 'q' on node", "unacknowledged: waits for", "user 'guest'", "body-0"):
        assert text in shown
    limited = invoke(running, "search_messages", "task=mail", "--count", "2", "--json")
    assert [each["payload"] for each in json.loads(limited.stdout)] == ["body-1", "body-2"]
    assert "stopped after 2 messages" in limited.stderr
    assert invoke(running, "search_messages", "id:none").stderr == "no messages\n"


def test_peek_takes_the_same_filter(running):
    for option in (("--header", "id=t3"), ("--where", "id:t3")):
        (found,) = json.loads(invoke(running, "peek", "q", *option, "--json").stdout)
        assert found["payload"] == "body-3"


def test_count_messages_lists_the_largest_group_first(running):
    rows = json.loads(invoke(running, "count_messages", "--by", "header:task", "--json").stdout)
    assert [(row["value"], row["messages"]) for row in rows] == [("mail", 4), ("bill", 1)]


def test_delete_messages_reports_the_messages_that_it_cannot_delete(running):
    done = invoke(running, "delete_messages", "--queue", "q", "body-")
    assert done.stdout == "4 messages deleted\n"
    assert "1 matching message in flight could not be deleted" in done.stderr
    assert (done.exit_code, "pause the queue" in done.stderr) == (69, True)


def test_delete_messages_can_fail_if_a_match_may_remain(running, channel):
    channel.confirm_delivery()
    channel.basic_publish("", "q", "?", pika.BasicProperties(content_encoding="gzip"))
    for where, code in {"id:t0": 69, "id:t1": 0, "id:none": 0, "body:body-2": 69}.items():
        done = invoke(running, "delete_messages", "--fail-if-remaining", "--queue", "q", where)
        assert done.exit_code == code, (where, done.stderr)


@pytest.mark.parametrize("command", ["search_messages", "count_messages"])
def test_a_search_mentions_the_virtual_hosts_that_it_omits(running, command):
    invoke(running, "add_vhost", "shop")
    assert "but not 1 other virtual host" in invoke(running, command).stderr
    assert invoke(running, command, "-p", "/").stderr == ""


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (("search_messages", "task:mail"), "unknown filter 'task:'"),
        (("delete_messages", "id:t1"), "give either --queue or --exchange"),
        (("deliver_now", "--exchange", "missing", "id:t1"), "there is no exchange 'missing'"),
        (("peek", "q", "--where", "a=1", "--header", "b=2"), "in --where only"),
    ],
)
def test_a_mistake_is_explained(running, arguments, why):
    done = invoke(running, *arguments)
    assert (done.exit_code != 0, why in done.stderr) == (True, True), done.stderr
