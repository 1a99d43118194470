"""The human-readable output of `ctl peek` and `ctl get`."""

import json

import pika
import pytest

from amqbroker.testing import Broker
from tests.support.admin.ctl import invoke


@pytest.fixture
def channel(running: Broker):
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("q")
        yield channel


def test_a_dead_letter_fits_in_100_columns(running: Broker, channel) -> None:
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    channel.queue_declare("invoices", arguments=arguments)
    properties = pika.BasicProperties(content_type="text/plain", headers={"trace": "t" * 300})
    channel.basic_publish("", "invoices", b"invoice 7", properties)
    channel.basic_reject(channel.basic_get("invoices")[0].delivery_tag, requeue=False)
    assert running.queues()["q"] == 1

    output = invoke(running, "peek", "q").stdout
    assert max(map(len, output.splitlines())) <= 100
    assert output.splitlines()[1].split() == ["body", "invoice", "7"]
    assert "rejected in queue 'invoices', 1 time, at 20" in output
    assert "text/plain" in output
    assert "x-first-death" not in output

    (message,) = json.loads(invoke(running, "peek", "q", "--json").stdout)
    assert message["properties"]["headers"]["x-first-death-queue"] == "invoices"
    header, _ = invoke(running, "peek", "q", "--formatter", "tsv").stdout.splitlines()
    assert header.split("\t") == list(message)


@pytest.mark.parametrize("deaths", ["text", [], [1], [{"queue": "a", "reason": 1, "time": -1}]])
def test_a_malformed_death_header_is_still_printed(running: Broker, channel, deaths) -> None:
    channel.basic_publish("", "q", b"", pika.BasicProperties(headers={"x-death": deaths}))
    result = invoke(running, "peek", "q")
    assert result.exit_code == 0
    assert "x-death" in result.stdout or "time -1" in result.stdout


def test_bodies_are_escaped_and_truncated(running: Broker, channel) -> None:
    for body in (b"\x1b[2J", b"\xff" * 200, b"x" * 5000):
        channel.basic_publish("", "q", body)
    output = invoke(running, "peek", "q").stdout
    assert "\\x1b[2J" in output
    assert "200 bytes, base64, first 100 shown" in output
    assert "5,000 bytes, first 100 shown" in output


def test_peeking_an_empty_queue_prints_no_messages_on_stderr(running: Broker, channel) -> None:
    result = invoke(running, "peek", "q")
    assert (result.stdout, result.stderr) == (
        "",
        "no messages are ready; --state shows the others\n",
    )
