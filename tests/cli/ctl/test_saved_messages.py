"""`ctl export_messages` and `import_messages`, on a broker and in a cluster."""

import json
import os
import shlex
import shutil
import subprocess
import sys
from base64 import b64encode
from itertools import islice

import pika
import pytest

from amqbroker import testing
from amqbroker.cli.ctl import saved_messages
from amqbroker.commands.searching import parse_selection
from amqbroker.management.errors import ManagementError
from amqbroker.management.search import export as batches
from amqbroker.management.search.walk import Search
from amqbroker.transfer import message_lines
from amqbroker.transfer.packed_messages import pack_prefix
from amqbroker.wire.properties import encode_header
from tests.support.admin.ctl import invoke
from tests.support.documents import ROOT, blocks
from tests.support.odd_headers import LATIN_1, header_with, nested
from tests.support.polling import WAIT_S, wait_until
from tests.support.queues.paging import page_out_everything

QUORUM = {"x-queue-type": "quorum"}
DEDUPLICATING = {"x-message-deduplication": True, "x-deduplication-header": "id"}
UNIQUE = DEDUPLICATING | {"x-deduplication-mode": "until-finished"}


@pytest.fixture
def channel(running):
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        opened = connection.channel()
        opened.confirm_delivery()
        opened.queue_declare("q", durable=True)
        yield opened


@pytest.fixture
def small_batches(monkeypatch):
    """Make every few messages a batch, and send each batch in parts."""
    monkeypatch.setattr(batches, "BATCH_BYTES", 700)
    monkeypatch.setattr(message_lines, "BATCH_BYTES", 80)
    monkeypatch.setattr(saved_messages, "PART_BYTES", 50)


def lines(*payloads, **properties):
    return "".join(
        json.dumps({"payload": each, "properties": properties}) + "\n" for each in payloads
    )


def load(node, queue, text, *words):
    return invoke(node, "import_messages", queue, *words, stdin=text)


def export(node, queue, *words):
    done = invoke(node, "export_messages", queue, *words)
    assert done.exit_code == 0, done.stderr
    return done.stdout


def payloads(text):
    return [json.loads(line)["payload"] for line in text.split("\n")[:-1]]


def between_batches(monkeypatch, action):
    """Run an action before the second batch of an export is requested."""
    fetch, calls = saved_messages.request_document, []

    def request(*words, **arguments):
        calls.append(None)
        if len(calls) == 2:
            action()
        return fetch(*words, **arguments)

    monkeypatch.setattr(saved_messages, "request_document", request)


def test_a_consumer_receives_the_same_message_from_a_copy(running, channel, tmp_path):
    properties = pika.BasicProperties(
        headers={"CC": ["other"], "BCC": ["secret"], "n": 2**40, "raw": b"\xff"},
        **{"user_id": "guest", "expiration": "999999", "priority": 9, "delivery_mode": 2},
    )
    channel.queue_bind("q", "amq.topic", "k")
    channel.basic_publish("amq.topic", "k", b"\xff\0", properties)
    channel.queue_declare("copy")
    file = tmp_path / "saved.jsonl"
    assert export(running, "q", str(file)) == f"1 message exported to {file}\n"
    assert "secret" not in file.read_text()
    assert (file.stat().st_mode & 0o777, sorted(os.listdir(tmp_path))) == (
        0o600,
        ["data", file.name],
    )
    assert load(running, "copy", "", str(file)).stdout == "1 message imported\n"
    assert running.queues() == {"q": 1, "copy": 1}
    original, copy = (channel.basic_get(name) for name in ("q", "copy"))
    assert original[1:] == copy[1:]
    assert (copy[0].exchange, copy[0].routing_key, original[0].redelivered) == (
        "amq.topic",
        "k",
        False,
    )
    again = invoke(running, "export_messages", "q", str(file))
    assert (again.exit_code, "never overwrites" in again.stderr) == (64, True)


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("jq"), reason="needs jq")
@pytest.mark.parametrize(
    "arguments", [{}, DEDUPLICATING, UNIQUE], ids=["plain", "window", "unique"]
)
def test_the_manual_returns_a_repaired_copy_to_each_subscriber(
    running, channel, tmp_path, arguments
):
    subscribers = ("orders", "shipping")
    channel.queue_declare("failed", durable=True)
    for name in subscribers:
        to_failed = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}
        channel.queue_declare(name, durable=True, arguments=arguments | to_failed)
        channel.queue_bind(name, "amq.fanout")
    properties = pika.BasicProperties(headers={"id": "order-42"})
    channel.basic_publish("amq.fanout", "", b"EURO", properties)
    for name in subscribers:
        channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=False)
    wait_until(lambda: running.queues()["failed"] == 2, "the dead letters")
    (recipe,) = [each for each in blocks(ROOT / "docs/MESSAGES.md", "") if "bad.jsonl" in each]
    ctl = shlex.join([sys.executable, "-m", "amqbroker", "ctl", "--data-dir", f"{tmp_path}/data"])
    script = recipe.replace("amqbroker ctl", ctl)
    subprocess.run(["sh", "-c", script], cwd=tmp_path, check=True, timeout=WAIT_S)
    found = [payloads(export(running, name)) for name in (*subscribers, "failed")]
    assert found == [["EUR"], ["EUR"], []]


@pytest.mark.parametrize("entries", [LATIN_1, nested(100), b"\1aV\1aV"], ids=len)
def test_headers_that_the_broker_escapes_are_reproduced(running, channel, entries):
    packed = pack_prefix(b"\0\1q", header_with(entries), 0)
    text = message_lines.lines_of(packed).decode()
    assert load(running, "q", text).exit_code == 0
    assert export(running, "q") == text


def test_link_ids_stay_hidden(running, channel):
    channel.queue_declare("ids", durable=True, arguments={"x-link-ids": True})
    load(running, "ids", lines("a"))
    assert json.loads(export(running, "ids"))["properties"] == {}


@pytest.mark.parametrize("is_paged", [False, True])
@pytest.mark.parametrize("arguments", [{}, {"x-queue-type": "stream"}, {"x-max-priority": 3}])
def test_batches_cover_each_message_once(running, channel, small_batches, arguments, is_paged):
    thread = running._require_thread()
    if is_paged:
        thread.call(lambda: page_out_everything(thread.runner.node.broker.memory))
    channel.queue_declare("many", durable=True, arguments=arguments)
    bodies = [str(number) * (500 if number == 12 else 1) for number in range(20)]
    load(running, "many", lines(*bodies[:9], priority=1) + lines(*bodies[9:], priority=0))
    channel.basic_qos(prefetch_count=11)
    offset = {"x-stream-offset": "first"} if "x-queue-type" in arguments else {}
    list(islice(channel.consume("many", arguments=offset), 11))
    before = running.messages("many", state="unacknowledged")
    assert payloads(export(running, "many")) == bodies
    assert payloads(export(running, "many", "--where", "body:9")) == ["9", "19"]
    assert running.messages("many", state="unacknowledged") == before


def test_an_export_ends_although_messages_arrive(running, channel, small_batches, monkeypatch):
    load(running, "q", lines(*"abcdefgh"))
    between_batches(monkeypatch, lambda: channel.basic_publish("", "q", b"new"))
    assert payloads(export(running, "q")) == list("abcdefgh")


def interrupt():
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    ("disturb", "code", "cause"),
    [
        (lambda channel: channel.queue_purge("q"), 69, "5 messages got consumed"),
        (lambda channel: channel.queue_delete("q"), 69, "no queue 'q'"),
        (lambda _: interrupt(), 1, "interrupted"),
    ],
)
def test_a_partial_export_is_not_called_whole(
    running, channel, small_batches, monkeypatch, tmp_path, disturb, code, cause
):
    load(running, "q", lines(*"abcdefgh"))
    between_batches(monkeypatch, lambda: disturb(channel))
    done = invoke(running, "export_messages", "q", str(tmp_path / "out"))
    assert (done.exit_code, done.stdout, cause in done.stderr) == (code, "", True), done.stderr
    assert f"incomplete: 3 messages exported to {tmp_path}/out.partial" in done.stderr
    assert not (tmp_path / "out").exists()
    assert payloads((tmp_path / "out.partial").read_text()) == list("abc")


def test_a_full_disk_fails_the_export(running, channel):
    load(running, "q", lines("a"))
    done = invoke(running, "export_messages", "q", "/dev/full")
    assert (done.exit_code, "No space left" in done.stderr) == (70, True)


@pytest.mark.parametrize("overflow", ["drop-head", "reject-publish", "reject-publish-dlx"])
@pytest.mark.parametrize("limit", ["x-max-length", "x-max-length-bytes"])
def test_an_import_stops_at_a_full_queue_and_can_continue(
    running, channel, small_batches, overflow, limit
):
    to_q = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    channel.queue_declare("small", arguments={limit: 4, "x-overflow": overflow, **to_q})
    text = "\n" + lines(*"abcdefg")
    done = load(running, "small", text)
    assert (done.exit_code, done.stdout) == (69, "4 messages imported\n")
    assert done.stderr == (
        "amqbroker: line 6: queue 'small' is full\n"
        "amqbroker: to continue, repeat the command with --from-line 6\n"
    )
    assert payloads(export(running, "small")) == list("abcd")
    channel.queue_purge("small")
    assert load(running, "small", text, "--from-line", "6").exit_code == 0
    assert (payloads(export(running, "small")), running.queues()["q"]) == (list("efg"), 0)


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ('{"payload": "cut', "may be truncated"),
        (lines("b", expiration="soon") + lines("c"), "invalid expiration 'soon'"),
        (lines("b", headers={"h": "x" * 200_000}), "do not fit into a frame"),
        (lines("b", headers={"h": {"$raw": "QQAAAAE/"}}), "unknown type code"),
    ],
    ids=lambda value: value[:30],
)
def test_an_invalid_line_is_named_after_the_earlier_ones_are_imported(
    running, channel, line, cause
):
    done = load(running, "q", lines("a") + line)
    assert (done.exit_code, done.stdout) == (65, "1 message imported\n")
    assert "line 2: " in done.stderr
    assert cause in done.stderr
    assert done.stderr.endswith("--from-line 2\n")
    assert running.queues() == {"q": 1}


@pytest.mark.parametrize("arguments", [DEDUPLICATING, UNIQUE], ids=["window", "unique"])
def test_export_purge_and_import_restore_a_deduplicating_queue(running, channel, arguments):
    def publish_all():
        for each in "abc":
            channel.basic_publish("", "once", each, pika.BasicProperties(headers={"id": each}))

    channel.queue_declare("once", arguments=arguments)
    publish_all()
    saved = export(running, "once")
    channel.queue_purge("once")
    assert load(running, "once", saved).exit_code == 0
    publish_all()
    assert export(running, "once") == saved


def test_a_skipped_unique_job_fails_the_import_but_does_not_end_it(running, channel):
    channel.queue_declare("once", arguments=UNIQUE | {"x-max-length": 2})
    done = load(running, "once", "".join(lines(each, headers={"id": each}) for each in "aaba"))
    assert (done.exit_code, done.stdout) == (69, "2 messages imported\n")
    assert "skipped 2 duplicates, at line 2, 4" in done.stderr


@pytest.mark.parametrize("words", [["get", "--count", "9"], ["get", "--ack"], ["peek"]], ids=str)
@pytest.mark.parametrize("is_array", [True, False])
def test_the_output_of_get_and_peek_is_imported(running, channel, words, is_array):
    to_q = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    channel.queue_declare("work", arguments=to_q)
    headers = {"schema": {"$ref": "a"}, "n": 1, "raw": {"$string": "/wA="}}
    load(
        running,
        "work",
        lines("ü", headers=headers, expiration="0", delivery_mode=2).replace(
            '{"$ref": "a"}', '{"$table": [["$ref", "a"]]}'
        ),
    )
    wait_until(lambda: running.queues()["q"], "the dead letter")
    original, shown = export(running, "q"), invoke(running, *words, "q", "--json").stdout
    channel.queue_declare("copy")
    done = load(running, "copy", shown if is_array else json.dumps(json.loads(shown)[0]))
    assert (done.exit_code, done.stderr) == (0, "")
    assert export(running, "copy") == original


def test_an_array_names_a_truncated_message_and_can_continue(running, channel):
    shown = [{"payload": "a", "payload_bytes": size} for size in (1, 2, 1)]
    done = load(running, "q", json.dumps(shown, indent=2))
    assert (done.exit_code, done.stdout) == (65, "1 message imported\n")
    assert "message 2: the body is truncated" in done.stderr
    assert load(running, "q", json.dumps(shown), "--from-line", "3").exit_code == 0
    assert running.queues() == {"q": 2}


def test_an_export_replaces_no_file(running, channel, small_batches, monkeypatch, tmp_path):
    load(running, "q", lines(*"abcdefgh"))
    (tmp_path / "out.partial").write_text("earlier")
    between_batches(monkeypatch, lambda: (tmp_path / "out").write_text("concurrent"))
    done = invoke(running, "export_messages", "q", str(tmp_path / "out"))
    assert (done.exit_code, "out.2.partial" in done.stderr) == (64, True)
    assert (tmp_path / "out.partial").read_text() == "earlier"
    assert (tmp_path / "out").read_text() == "concurrent"
    assert (tmp_path / "out.2.partial").stat().st_mode & 0o777 == 0o600


LARGE = "x" * (3 * saved_messages.PART_BYTES)


def large_bodies(running):
    return running._require_thread().runner.node.large_bodies


def test_a_body_that_the_machine_cannot_hold_is_refused(running, channel):
    running._require_thread().call(lambda: large_bodies(running).limit_to(len(LARGE), False))
    done = load(running, "q", lines("a", LARGE, "b"))
    assert (done.exit_code, done.stdout) == (65, "1 message imported\n")
    assert f"line 2: the body has {len(LARGE):,} bytes, but the limit is" in done.stderr


def test_a_large_body_has_a_reservation_until_it_is_published(running, channel, monkeypatch):
    send, reserved = saved_messages.request_long_running, []

    def request(*words, **arguments):
        result = send(*words, **arguments)
        reserved.append(large_bodies(running)._reserved_bytes)
        return result

    monkeypatch.setattr(saved_messages, "request_long_running", request)
    assert load(running, "q", lines("a", LARGE)).exit_code == 0
    assert reserved == [len(LARGE)] * 3 + [0]
    assert payloads(export(running, "q")) == ["a", LARGE]


def test_an_import_is_refused_where_it_could_not_keep_messages(running, channel):
    channel.queue_declare("instant", arguments={"x-message-ttl": 0})
    assert "time to live of 0" in load(running, "instant", lines("a")).stderr
    assert "no queue 'none'" in load(running, "none", lines("a")).stderr
    assert "only 1 line" in load(running, "q", lines("a"), "--from-line", "9").stderr
    running.block()
    assert "line 1: publishers are blocked" in load(running, "q", lines("a")).stderr
    running.unblock()
    assert running.queues() == {"q": 0, "instant": 0}


def test_a_repaired_dead_letter_returns_to_its_queue(running, channel):
    to_q = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    channel.queue_declare("work", arguments=to_q)
    channel.basic_publish("", "work", b"bad", pika.BasicProperties(expiration="0"))
    running.queues()
    text = export(running, "q").replace('"bad"', '"good"')
    channel.queue_purge("q")
    load(running, "q", text + text.replace('"count":', '"other":'))
    whole, broken = export(running, "q").splitlines(keepends=True)
    assert whole == text
    assert list(json.loads(broken)["properties"]["headers"])[-1] == "x-last-death-reason"
    invoke(running, "move_messages", "q", "--back")
    assert [each.body for each in running.messages("work")] == [b"good"]


def test_ctrl_c_waits_for_the_confirms_and_names_the_next_line(running, channel, monkeypatch):
    monkeypatch.setattr(saved_messages.Progress, "advance", lambda *_: interrupt())
    # A compiled build ignores a patch of the batch size.
    done = load(running, "q", lines(*["m" * (message_lines.BATCH_BYTES // 3)] * 7))
    assert (done.exit_code, done.stdout, running.queues()) == (1, "3 messages imported\n", {"q": 3})
    assert done.stderr.endswith(
        "interrupted\namqbroker: to continue, repeat the command with --from-line 4\n"
    )


def test_malformed_batches_are_refused(running, channel):
    header = encode_header(0, {})
    for data in b"short", pack_prefix(b"\5a", header, 0), pack_prefix(b"\0\0", header, 1) + b"x":
        (result,) = running._query("import_batch", "/", name="q", packed=b64encode(data).decode())
        assert (result["confirmed"], result["is_invalid"]) == (0, True)
    with pytest.raises(ManagementError, match="parts of a large message are missing"):
        running._query("import_batch", "/", name="q", packed="", upload="u", part=1)
    with pytest.raises(ManagementError, match="cursor"):
        running._query("export_batch", "/", name="q", cursor="[1, [[0, -1, 0, 0]]]")


def test_each_command_is_one_event(running, channel, small_batches):
    load(running, "q", lines(*"abcdefg"))
    export(running, "q")
    events = json.loads(invoke(running, "list_events", "--json").stdout)
    found = sorted((each["action"], each["name"]) for each in events if "port" in each["action"])
    assert found == [("export_messages", "q"), ("import_messages", "q")]


def test_the_fixture_loads_a_file_durably(running, channel, tmp_path):
    file = tmp_path / "saved.jsonl"
    file.write_text(lines("a", "b", delivery_mode=2))
    assert running.import_messages("q", file) == 2
    file.write_text(lines("c") + "{")
    with pytest.raises(ValueError, match=r"saved\.jsonl, line 2: "):
        running.import_messages("q", file)
    channel.connection.close()
    running.kill()
    running.restart()
    assert [each.body for each in running.messages("q")] == [b"a", b"b"]


@pytest.mark.long
def test_another_node_imports_and_exports_across_a_failover(small_batches, monkeypatch):
    with testing.cluster() as cluster:
        entry = cluster._nodes[2]
        with pika.BlockingConnection(pika.URLParameters(cluster.urls[0])) as connection:
            arguments = QUORUM | UNIQUE | {"x-max-length": 7}
            connection.channel().queue_declare("q", durable=True, arguments=arguments)
        done = load(entry, "q", "".join(lines(each, headers={"id": each}) for each in "abacdefgh"))
        assert done.stdout == "7 messages imported\n"
        assert "1 duplicate, at line 3" in done.stderr
        assert "line 9: queue 'q' is full" in done.stderr
        between_batches(monkeypatch, lambda: cluster.stop(0))
        assert payloads(export(entry, "q")) == list("abcdefg")


def test_an_export_reads_nothing_after_a_large_message(running, channel, small_batches):
    load(running, "q", lines("x" * 1000, "y" * 1000))
    (start,) = running._query("export_messages", "/", name="q")
    thread = running._require_thread()
    queue = thread.runner.node.broker.vhosts["/"].queues["q"]
    batch = batches.ExportBatch(batches.parse_cursor(start["cursor"])[1][0])
    search = Search(thread.runner.node.broker, queue, parse_selection({}), batch)
    assert thread.call(search.resume) is None
    assert (search.decoded_count, batch.count()) == (1, 1)
