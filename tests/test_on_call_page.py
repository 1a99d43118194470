"""The recipes in docs/ON_CALL.md have the effects that the page describes."""

import json
import shlex
from base64 import b64encode
from urllib.request import Request, urlopen

import pika
import pytest

from amqbroker.testing import broker
from tests.support.admin.ctl import invoke
from tests.support.documents import ROOT, blocks, commands
from tests.support.polling import WAIT_S

PAGE = ROOT / "docs" / "ON_CALL.md"


@pytest.fixture
def incident():
    """A broker with a failed task, a held task, a waiting task and a deleted queue."""
    with (
        broker(management={"listeners": ["127.0.0.1:0"]}) as running,
        pika.BlockingConnection(pika.URLParameters(running.url)) as connection,
    ):
        channel = connection.channel()
        channel.confirm_delivery()
        for name in ("failed", "reports"):
            channel.queue_declare(name, durable=True)
        channel.basic_publish("", "reports", b"lost")
        channel.queue_delete("reports")
        route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}
        channel.queue_declare("payments", durable=True, arguments=route)
        for task, customer in (("FAILED_ID", "Ann"), ("HELD_ID", "Bob"), ("TASK_ID", "Müller")):
            properties = pika.BasicProperties(
                content_type="application/json", headers={"id": task, "task": "tasks.charge"}
            )
            channel.basic_publish("", "payments", json.dumps([customer]).encode(), properties)
        channel.basic_reject(channel.basic_get("payments")[0].delivery_tag, requeue=False)
        channel.basic_get("payments")
        assert running.queues()["failed"] == 1
        yield running


def waiting_tasks(running) -> list[str]:
    return [message.properties["headers"]["id"] for message in running.messages("payments")]


def test_the_commands_find_cancel_and_replay_tasks(incident) -> None:
    outputs = {}
    for _ctl, *words in commands(PAGE):
        result = invoke(incident, *words)
        assert result.exit_code == 0, (words, result.output)
        outputs.setdefault(words[0], []).append(result.stdout)
    by_id, by_body, held = outputs["search_messages"]
    assert "TASK_ID" in by_id
    assert "TASK_ID" in by_body
    assert "HELD_ID" in held
    assert {"delete_queue", "guest"} <= set(outputs["list_events"][-1].split())
    assert waiting_tasks(incident) == ["FAILED_ID"]


def test_the_http_requests_find_and_replay_tasks(incident) -> None:
    login = {"Authorization": "Basic " + b64encode(b"guest:guest").decode()}
    responses = []
    for line in blocks(PAGE, "sh")[0].splitlines():
        *_, url, _, body = shlex.split(
            line.replace("HOST:15672", f"127.0.0.1:{incident.http_port}")
        )
        with urlopen(Request(url, body.encode(), login), timeout=WAIT_S) as response:
            responses.append(json.load(response))
    assert [found["queue"] for found in responses[0]["messages"]] == ["payments"]
    assert waiting_tasks(incident) == ["TASK_ID", "FAILED_ID"]
