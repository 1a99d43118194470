"""`ctl tail` on a broker and in a cluster."""

import json
from contextlib import contextmanager

import pika
import pytest

from amqbroker import testing
from amqbroker.management.errors import ManagementError
from amqbroker.transfer import tails
from tests.support.admin.ctl import invoke, while_tail_waits

QUORUM = {"x-queue-type": "quorum"}


@contextmanager
def channel_of(url):
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


@pytest.fixture
def channel(running):
    with channel_of(running.url) as opened:
        opened.queue_declare("q")
        yield opened


def tail(node, steps, *words):
    with while_tail_waits(steps):
        return invoke(node, "tail", *words)


def publishing(channel, *bodies, key="q", **properties):
    for body in bodies:
        channel.basic_publish("", key, body, pika.BasicProperties(**properties))
    yield


def payloads(done):
    return [json.loads(line)["payload"] for line in done.stdout.splitlines()]


def test_new_messages_are_shown_as_peek_shows_them_and_stay(running, channel):
    channel.basic_publish("", "q", b"old")
    done = tail(running, publishing(channel, b"x" * 200, headers={"a": 1, "BCC": ["z"]}), "q")
    assert done.exit_code == 0
    assert done.stdout.startswith("Message 1\n  body ")
    assert "200 bytes, first 100 shown" in done.stdout
    assert "a: 1" in done.stdout
    assert "BCC" not in done.stdout
    assert done.stderr == "watching queue 'q'; Ctrl-C ends\n1 message shown, 0 skipped\n"
    assert running.queues() == {"q": 2}
    assert not running._require_thread().runner.node.broker.vhosts["/"].queue_taps.by_name


def test_filters_a_count_and_formats(running, channel):
    steps = publishing(channel, b"a1", b"b", b"a2", b"a3")
    done = tail(running, steps, "q", "--where", "body:a", "--json", "--count", "2", "-q")
    assert (payloads(done), done.stderr) == (["a1", "a2"], "")
    steps = (next(publishing(channel, body)) for body in (b"a", b"b"))
    lines = tail(running, steps, "q", "--formatter", "csv").stdout.splitlines()
    assert [line.rpartition(",")[2] for line in lines] == ["payload", "a", "b"]


@pytest.mark.parametrize("name", ["", "amq.default"])
def test_the_default_exchange_shows_unroutable_messages(running, channel, name):
    done = tail(running, publishing(channel, b"lost", key="none"), "--exchange", name, "--json")
    assert payloads(done) == ["lost"]


def test_skipped_and_cut_messages_are_reported(running, channel, monkeypatch):
    large = b"x" * (tails.BODY_BYTES_MAX + 1)
    done = tail(running, publishing(channel, *[large] * 7), "q", "--json")
    assert [len(each) for each in payloads(done)] == [tails.BODY_BYTES_MAX] * 4
    assert "bodies are cut at 1,048,576 bytes" in done.stderr
    assert "skipped 3 messages" in done.stderr
    assert done.stderr.endswith("4 messages shown, 3 skipped\n")
    assert done.exit_code == 69
    refused = invoke(running, "import_messages", "q", stdin=done.stdout)
    assert (refused.exit_code, "line 1: the body is truncated" in refused.stderr) == (65, True)


def test_the_output_can_be_imported(running, channel):
    done = tail(running, publishing(channel, b"a", b"\xff", headers={"n": 1}), "q", "--json")
    assert invoke(running, "import_messages", "q", stdin=done.stdout).exit_code == 0
    saved = invoke(running, "export_messages", "q").stdout.splitlines()
    assert saved[:2] == saved[2:]


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        ([], 64, "either a QUEUE or --exchange"),
        (["q", "--exchange", "amq.topic"], 64, "either a QUEUE or --exchange"),
        (["q", "--where", "state:ready"], 64, "cannot select messages by 'state'"),
        (["none"], 69, "no queue 'none'"),
        (["--exchange", "none"], 69, "no exchange 'none'"),
    ],
)
def test_refusals(running, channel, words, code, text):
    done = tail(running, (), *words)
    assert (done.exit_code, text in done.stderr) == (code, True), done.stderr


def test_the_number_of_tails_is_limited(running, channel):
    for number in range(tails.TAILS_MAX):
        running._query("tail", "/", name="q", tail_id=str(number))
    with pytest.raises(ManagementError, match="already running"):
        running._query("tail", "/", name="q", tail_id="one more")


def test_the_last_messages_of_a_deleted_queue_are_shown(running, channel):
    def steps():
        channel.basic_publish("", "q", b"last")
        yield channel.queue_delete("q")

    done = tail(running, steps(), "q", "--json")
    assert (payloads(done), done.exit_code) == (["last"], 69)
    assert "queue 'q' was deleted" in done.stderr


def test_a_tail_that_has_expired_says_so_and_continues(running, channel):
    opened = running._require_thread().environment.commands["tail"].handler.__self__.tails

    def steps():
        running._require_thread().call(lambda: opened.on_timer(0, float("inf")))
        yield
        yield from publishing(channel, b"later")

    done = tail(running, steps(), "q", "--json")
    assert payloads(done) == ["later"]
    assert "gap: the broker has restarted, or has not heard from this command" in done.stderr


def test_a_tail_is_one_event(running, channel):
    tail(running, publishing(channel, b"a"), "q", "--header", "a=b")
    events = json.loads(invoke(running, "list_events", "--json").stdout)
    (event,) = [each for each in events if "tail" in each["action"]]
    assert (event["action"], event["name"], event["via"]) == ("tail", "q", "ctl")
    assert event["user"]


def publish_through(cluster, node):
    with channel_of(cluster.urls[node]) as channel:
        channel.basic_publish("", "q", str(node))


@pytest.mark.long
@pytest.mark.parametrize("target", [["q"], ["--exchange", ""]])
def test_a_tail_covers_all_nodes_and_follows_a_failover(target):
    def steps():
        for node in range(3):
            yield publish_through(cluster, node)
        cluster.stop(0)
        yield publish_through(cluster, 1)
        cluster.start(0)
        yield
        yield publish_through(cluster, 0)

    with testing.cluster() as cluster:
        with channel_of(cluster.urls[0]) as channel:
            channel.queue_declare("q", durable=True, arguments=QUORUM)
        done = tail(cluster._nodes[2], steps(), *target, "--json")
    assert payloads(done) == ["0", "1", "2", "1", "0"], done.stderr
    assert done.stderr.count("gap: node 'node-0' does not answer") == 1
    assert "the gap has ended" in done.stderr
