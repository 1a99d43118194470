"""A request for message bodies returns all of them, or is refused with a count that fits."""

import re

import pytest

from amqbroker import testing
from amqbroker.commands import body_memory
from amqbroker.commands.handlers import queues
from amqbroker.console.client import ControlClient
from amqbroker.management import actions
from tests.support.peer import Peer
from tests.support.polling import WAIT_S
from tests.support.sockets import SocketTransport

COUNT, SIZE = 30, 100_000
COMMANDS = ("peek", "get")
ARGUMENTS = {"peek": {}, "get": {"ack": True}, "lease_messages": {"return_after_s": 60}}


@pytest.fixture
def ask(monkeypatch, tmp_path):
    """Return a function that reads a queue of zero bytes, on a node with 10 MB of free memory."""
    with testing.broker(data_dir=tmp_path) as broker, ControlClient(tmp_path, WAIT_S) as client:
        total = broker._require_thread().runner.node.broker.alarms.memory_total_bytes
        monkeypatch.setattr(body_memory, "resident_bytes", lambda: total - 10_000_000)
        peer = Peer(SocketTransport(broker.host, broker.port))
        peer.handshake()
        ch = peer.open_channel()
        ch.declare_queue("q", arguments={"x-delivery-limit": 0})
        ch.fill("q", *[bytes(SIZE)] * COUNT)
        peer.drop()

        def ask(command, **arguments):
            rows, arguments = (
                [],
                {"vhost": "/", "name": "q", **ARGUMENTS[command], **arguments},
            )
            return rows, str(client.ask(command, arguments, rows.extend))

        yield ask


@pytest.mark.long
@pytest.mark.parametrize("command", COMMANDS)
def test_a_refusal_changes_nothing_and_names_a_count_that_fits(ask, command):
    rows, response = ask(command, count=1000)
    assert (rows, f"{COUNT} messages of queue 'q'" in response) == ([], True)
    assert [row[2] for row in ask("peek", count=1000, body_bytes_max=1)[0]] == [False] * COUNT
    count = int(re.search(r"a count of at most (\d+)", response)[1])
    assert [len(ask(command, count=count)[0]) for _ in range(2)] == [count] * 2


@pytest.mark.long
@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("shorter", [{"base64": True}, {"body_bytes_max": 10_000}])
def test_a_request_is_judged_by_its_encoded_size(ask, command, shorter):
    assert [row[5] for row in ask(command, count=1000, **shorter)[0]] == [SIZE] * COUNT


def test_a_get_needs_more_memory_for_messages_that_it_rejects(ask):
    rows, response = ask("get", count=1000, base64=True, reject=True)
    assert (rows, "Nothing was removed" in response) == ([], True)


def test_a_small_peek_converts_each_message_once(ask, monkeypatch):
    converted, convert = [], actions.message_row

    def record(*arguments, **options):
        converted.append(convert(*arguments, **options))
        return converted[-1]

    monkeypatch.setattr(actions, "message_row", record)
    rows, _ = ask("peek", count=1000, body_bytes_max=10_000)
    assert (len(rows), rows) == (COUNT, converted)


@pytest.mark.parametrize("command", ARGUMENTS)
def test_a_body_that_would_pause_the_node_is_returned_only_in_part(ask, monkeypatch, command):
    monkeypatch.setattr(queues, "SHOWN_BODY_BYTES_MAX", SIZE - 1)
    monkeypatch.setattr(body_memory, "UNMEASURED_BYTES_MAX", SIZE - 1)
    rows, response = ask(command)
    assert (rows, "Nothing was removed: truncate the bodies" in response) == ([], True)
    assert len(ask(command, count=1000, body_bytes_max=10)[0]) == COUNT
