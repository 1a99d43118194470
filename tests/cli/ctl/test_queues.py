"""`ctl` commands for queues and connections."""

import json

import pika
import pytest

from amqbroker.testing import Broker
from tests.support.admin.ctl import invoke
from tests.support.polling import WAIT_S


@pytest.fixture
def running(running: Broker) -> Broker:
    """A running broker with the durable queue `q`."""
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        connection.channel().queue_declare("q", durable=True)
    return running


def test_a_queue_is_paused_changed_and_resumed(running: Broker) -> None:
    def listed() -> list[object]:
        columns = ("list_queues", "state", "arguments", "--json")
        (row,) = json.loads(invoke(running, *columns).stdout)
        return list(row.values())

    assert invoke(running, "pause_queue", "q").stdout == "queue paused\n"
    limit = '{"x-max-length": 5}'
    assert invoke(running, "change_queue", "q", limit).stdout == "queue changed\n"
    assert listed() == ["paused", {"x-max-length": 5}]
    assert invoke(running, "resume_queue", "q").stdout == "queue resumed\n"
    assert invoke(running, "change_queue", "q", '{"x-max-length": null}').exit_code == 0
    assert listed() == ["running", {}]
    result = invoke(running, "change_queue", "q", '{"x-max-length": -5}')
    assert result.exit_code == 64
    assert "x-max-length must be a whole number from 0, not -5" in result.stderr
    assert invoke(running, "change_queue", "q", "x-max-length=5").exit_code == 64
    assert invoke(running, "pause_queue", "nothing").exit_code == 69


def test_retry_now_says_that_nothing_is_waiting(running: Broker) -> None:
    assert invoke(running, "retry_now", "q").stdout == "no messages are waiting for a retry\n"


def test_cluster_status_says_that_a_single_broker_is_in_no_cluster(running: Broker) -> None:
    assert invoke(running, "cluster_status").stdout == "this broker is not in a cluster\n"
    assert json.loads(invoke(running, "cluster_status", "--json").stdout) == []


def test_purge_and_delete_report_their_message_counts(running: Broker) -> None:
    invoke(running, "publish", "q", "m")
    refusal = invoke(running, "delete_queue", "q", "--if-empty")
    assert refusal.exit_code == 69
    assert refusal.stderr == "amqbroker: queue 'q' in vhost '/' is not empty\n"
    assert invoke(running, "purge_queue", "q").stdout == "1 message dropped\n"
    assert invoke(running, "delete_queue", "q", "-e", "-u").stdout == (
        "queue 'q' deleted; it held 0 messages\n"
    )
    assert invoke(running, "purge_queue", "q").exit_code == 69


def test_close_commands_disconnect_clients_with_a_reason(running: Broker) -> None:
    first = pika.BlockingConnection(pika.URLParameters(running.url))
    pid = invoke(running, "list_connections", "-s", "pid").stdout.strip()
    assert invoke(running, "close_connection", pid, "because").stdout == "connection closed\n"
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="because"):
        first.sleep(WAIT_S)
    second = pika.BlockingConnection(pika.URLParameters(running.url))
    assert invoke(running, "close_all_user_connections", "guest", "night").stdout == (
        "1 connection closed\n"
    )
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="night"):
        second.sleep(WAIT_S)
    assert invoke(running, "close_all_connections", "-p", "/", "x").stdout == (
        "0 connections closed\n"
    )
    assert invoke(running, "close_connection", pid, "because").exit_code == 69
