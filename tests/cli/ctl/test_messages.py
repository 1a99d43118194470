"""`ctl publish`, `get` and `peek`."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pika
import pytest

from amqbroker.testing import Broker
from tests.support.admin.ctl import invoke


@pytest.fixture
def running(running: Broker) -> Broker:
    """A running broker with the durable queue `q`."""
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        connection.channel().queue_declare("q", durable=True)
    return running


def messages(running: Broker, command: str, *args: str) -> list[dict[str, object]]:
    result = invoke(running, command, "q", "--json", *args)
    assert result.exit_code == 0, result.stderr
    found = json.loads(result.stdout)
    assert isinstance(found, list)
    return found


def test_published_messages_are_shown_by_peek_and_get(running: Broker, tmp_path: Path) -> None:
    assert invoke(running, "publish", "q", "one", "--persistent", "--confirm").stdout == (
        "published and confirmed\n"
    )
    assert invoke(running, "publish", "q", stdin=b"two\n").stdout == "published\n"
    file = tmp_path / "body"
    file.write_bytes(b"\x00\xff")
    options = ["--property", "app_id=me", "--property", "priority=7"]
    options += ["--header", "name=7", "--header", "number:=7"]
    assert invoke(running, "-q", "publish", "q", "--file", str(file), *options).stdout == ""
    first, second, third = messages(running, "peek")
    assert (first["payload"], first["properties"]) == ("one", {"delivery_mode": 2})
    assert (second["payload"], second["redelivered"]) == ("two\n", False)
    assert (third["payload"], third["payload_encoding"]) == ("AP8=", "base64")
    assert third["properties"] == {
        "app_id": "me",
        "priority": 7,
        "headers": {"name": "7", "number": 7},
    }
    assert [message["payload"] for message in messages(running, "get")] == ["one"]
    (again,) = messages(running, "get", "--ack")
    assert (again["payload"], again["redelivered"]) == ("one", False)
    assert len(messages(running, "get", "--count", "5", "--ack")) == 2
    assert messages(running, "peek") == []


def test_an_unroutable_or_invalid_publish_fails(running: Broker) -> None:
    result = invoke(running, "publish", "nothing", "m")
    assert result.exit_code == 69
    assert result.stderr == "amqbroker: the message was unroutable and has been dropped\n"
    result = invoke(running, "publish", "--exchange", "x", "k", "m")
    assert (result.exit_code, result.stderr) == (69, "amqbroker: no exchange 'x' in vhost '/'\n")
    result = invoke(running, "publish", "q", "m", "--property", "priority=high")
    assert result.exit_code == 64
    result = invoke(running, "publish", "q", "--file", "/nowhere")
    assert (result.exit_code, result.stderr) == (
        64,
        "amqbroker: /nowhere: cannot be read: No such file or directory\n",
    )


def test_a_timestamp_with_thousands_of_digits_is_refused(running: Broker) -> None:
    result = invoke(running, "publish", "q", "m", "--property", "timestamp=" + "9" * 5000)
    assert result.exit_code == 64
    assert "the property timestamp must be an integer from 0 to" in result.stderr


@pytest.mark.long
@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
def test_removed_messages_that_cannot_be_printed_are_saved(running: Broker, tmp_path) -> None:
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        connection.channel().queue_declare("last")
    invoke(running, "publish", "last", "only copy")
    command = [sys.executable, "-m", "amqbroker", "ctl", "--data-dir", running.config.data_dir]
    with open("/dev/full", "w") as full:
        result = subprocess.run(
            [*command, "get", "--ack", "last"],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            env=os.environ | {"TMPDIR": str(tmp_path)},
        )
    (saved,) = tmp_path.glob("messages-*.json")
    assert (result.returncode != 0, str(saved) in result.stderr) == (True, True)
    assert [each["payload"] for each in json.loads(saved.read_text())] == ["only copy"]
