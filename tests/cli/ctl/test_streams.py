"""Operating a stream from the command line, including its backup and the journal tools."""

import json

import pika
import pytest
from click.testing import CliRunner

from amqbroker import cli
from amqbroker.testing import broker
from tests.support.admin.ctl import invoke

# The large messages are enough to fill a segment. The small ones after them stay in the journal.
SIZES = [1024 * 1024] * 8 + [1024] * 2
COUNT = len(SIZES)


@pytest.fixture
def running(running):
    """A broker with the stream `log`, whose bodies begin with their offsets."""
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("log", durable=True, arguments={"x-queue-type": "stream"})
        channel.confirm_delivery()
        for number, size in enumerate(SIZES):
            channel.basic_publish("", "log", str(number).encode().ljust(size))
    return running


def rows(running, *words):
    return json.loads(invoke(running, *words, "--json").stdout)


def test_offsets_are_set_listed_and_deleted(running):
    assert "will resume at offset 7" in invoke(running, "set_stream_offset", "log", "a", "7").output
    assert "at offset 10" in invoke(running, "set_stream_offset", "log", "b", "next").output
    assert invoke(running, "delete_stream_offset", "log", "b").exit_code == 0
    listed = [{"stream": "log", "name": "a", "offset": 7, "lag": 3, "consumers": 0}]
    assert rows(running, "list_stream_offsets") == listed
    assert rows(running, "list_stream_offsets", "log") == listed
    for words, reason in (
        (("set_stream_offset", "log", "a", "soon"), "a number, first or next"),
        (("set_stream_offset", "log", "", "0"), "must have a name"),
        (("delete_stream_offset", "log", "b"), "no offset for the name 'b'"),
        (("list_stream_offsets", "unknown"), "there is no queue 'unknown'"),
        (("get", "--ack", "log"), "cannot get messages from 'log': it is a stream"),
        (("purge_queue", "log"), "cannot purge 'log': it is a stream"),
    ):
        result = invoke(running, *words)
        assert (result.exit_code != 0, reason in result.output) == (True, True), result.output


@pytest.mark.long
def test_peek_and_columns_cover_segments_and_the_journal(running):
    assert [int(each["payload"]) for each in rows(running, "peek", "log")] == list(range(COUNT))
    assert "x-stream-offset: 3" in invoke(running, "peek", "log", "--offset=3", "--count=1").stdout
    assert rows(running, "peek", "log", "--state", "delayed") == []
    columns = ("segments", "last_offset", "messages_ram", "messages_paged_out", "message_bytes_ram")
    [stream] = rows(running, "list_queues", *columns, "memory")
    assert (stream["segments"], stream["last_offset"]) == (1, COUNT - 1)
    assert 0 < stream["messages_ram"] == COUNT - stream["messages_paged_out"] < COUNT
    assert stream["message_bytes_ram"] == sum(SIZES[-stream["messages_ram"] :]) < stream["memory"]


def test_a_backup_has_the_messages_and_the_offsets(running, tmp_path):
    def journal(*words):
        result = CliRunner().invoke(cli.main, ["journal", *words, "--json", "--data-dir", backup])
        assert result.exit_code == 0, result.output
        return [json.loads(line) for line in result.stdout.splitlines()]

    backup = str(tmp_path / "backup")
    invoke(running, "set_stream_offset", "log", "billing", "7")
    assert invoke(running, "backup", backup).exit_code == 0
    [queue] = [each for each in journal("verify") if "in_segments" in each]
    assert (queue["name"], queue["messages"]) == ("log", COUNT)
    dumped = journal("dump", "--queue", "log")
    headers = [each["properties"]["headers"] for each in dumped if "properties" in each]
    assert [each["x-stream-offset"] for each in headers] == list(range(COUNT))
    with broker(data_dir=backup) as restored:
        assert restored.stream_offsets("log") == {"billing": 7}
        assert [int(each.body) for each in restored.messages("log")] == list(range(COUNT))
