"""`ctl` commands that move messages."""

import json
import subprocess
import sys

import pika
import pytest

from amqbroker.testing import Broker
from tests.support.admin.ctl import invoke
from tests.support.polling import WAIT_S, wait_until

DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


@pytest.fixture
def running(running: Broker) -> Broker:
    """A broker whose queue `dead` holds dead letters from `first` and `second`."""
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("dead")
        for queue in ("first", "second"):
            channel.queue_declare(queue, arguments=DEAD)
            for tenant in ("a", "b"):
                properties = pika.BasicProperties(headers={"tenant": tenant}, expiration="0")
                channel.basic_publish("", queue, tenant.encode(), properties)
    return running


def count(running: Broker, queue: str) -> int:
    found = json.loads(invoke(running, "list_queues", "name", "messages", "--json").stdout)
    return next(int(each["messages"]) for each in found if each["name"] == queue)


def test_move_messages_back_returns_dead_letters_to_their_queues(running: Broker) -> None:
    select = ["--header", "tenant=a", "--died-in", "first", "--reason", "expired"]
    done = invoke(running, "move_messages", "dead", "--back", *select, "--routing-key", "first")
    assert done.stdout == "1 message moved\n", done.stderr
    assert (count(running, "first"), count(running, "second")) == (1, 0)
    invoke(running, "delete_queue", "second")
    done = invoke(running, "move_messages", "dead", "--back")
    assert done.stdout == (
        "1 message moved\n"
        "skipped 2 messages: only a dead letter whose original queue exists can be returned\n"
    )
    gone = "2 dead letters were not moved, because the original queue is gone ('second')"
    assert (done.exit_code, gone in done.stderr) == (69, True)
    assert gone in invoke(running, "list_moves", "--json").stdout


def test_a_move_fails_if_a_consumer_holds_the_selected_message(running: Broker) -> None:
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        assert connection.channel().basic_get("dead")[2] == b"a"
        done = invoke(running, "move_messages", "dead", "first", "--where", "body:a")
    assert (done.exit_code, done.stdout) == (69, "1 message moved\n")
    assert "1 matching message in flight could not be moved" in done.stderr


@pytest.mark.long
def test_a_move_fails_if_another_command_cancels_it(running: Broker) -> None:
    ctl = [sys.executable, "-m", "amqbroker", "ctl", "--data-dir", running.config.data_dir]
    for _ in range(100):
        invoke(running, "publish", "dead", "more")
    command = [*ctl, "move_messages", "dead", "first", "--rate", "1"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as move:
        wait_until(lambda: invoke(running, "cancel_move", "dead").exit_code == 0, "the move")
        assert "cancelled" in move.communicate(timeout=WAIT_S)[1]
    assert move.returncode == 69


def test_messages_move_to_another_queue(running: Broker) -> None:
    done = invoke(running, "move-messages", "dead", "first", "--count", "3")
    assert done.stdout == "3 messages moved\n", done.stderr
    assert (count(running, "first"), count(running, "dead")) == (3, 1)


@pytest.mark.long
def test_a_move_in_the_background_is_listed_and_cancelled(running: Broker) -> None:
    begun = invoke(running, "move_messages", "dead", "first", "--rate", "1", "--no-wait")
    assert "list_moves" in begun.stdout, begun.stderr
    (found,) = json.loads(invoke(running, "list_moves", "--json").stdout)
    assert (found["name"], found["state"], found["rate"]) == ("dead", "running", 1)
    assert "moved" in invoke(running, "cancel_move", "dead").stdout
    (found,) = json.loads(invoke(running, "list_moves", "--all-vhosts", "--json").stdout)
    assert found["state"] == "cancelled"
    again = invoke(running, "cancel_move", "dead")
    assert (again.exit_code, again.stdout) == (69, "")


@pytest.mark.parametrize("arguments", [["dead"], ["dead", "first", "--back"]])
def test_move_messages_needs_either_a_destination_or_back(
    running: Broker, arguments: list[str]
) -> None:
    refused = invoke(running, "move_messages", *arguments)
    assert refused.exit_code == 64
    assert "either a DESTINATION or --back" in refused.stderr


def test_a_move_fails_when_its_target_is_full(running: Broker) -> None:
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        connection.channel().queue_declare("short", arguments={"x-max-length": 1})
    done = invoke(running, "move_messages", "dead", "short")
    assert done.exit_code != 0
    assert "it is full (moved so far: 1)" in done.stderr
    (found,) = json.loads(invoke(running, "list_moves", "--json").stdout)
    assert (found["state"], found["moved"]) == ("failed", 1)
