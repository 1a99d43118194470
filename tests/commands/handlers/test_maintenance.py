"""Maintenance mode: draining a broker and suspending its listeners."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pika
import pytest

from amqbroker.console.client import ControlClient
from tests.support.auth.certificates import LOOPS, Authority, Running, running
from tests.support.polling import WAIT_S


@pytest.fixture(params=LOOPS)
def broker(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Running]:
    """A running broker whose data directory is `data`."""
    settings = {} if request.param == "uvloop" else {"data_dir": str(tmp_path / "data")}
    tls = Authority(tmp_path).tls()
    with running(request.param, tmp_path, tls=tls, **settings) as started:
        yield started


@pytest.fixture
def control(broker: Running, tmp_path: Path) -> Iterator[ControlClient]:
    """A client of the broker's control socket."""
    with ControlClient(tmp_path / "data", WAIT_S) as client:
        yield client


def is_open(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port), timeout=WAIT_S).close()
    except ConnectionRefusedError:
        return False
    return True


def connected(broker: Running) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", broker.port))


def test_drain_closes_connections_and_listeners_until_revive(
    broker: Running, control: ControlClient
) -> None:
    ports = (broker.port, broker.tls_port)
    client = connected(broker)
    listening = control.ask("status", {})["result"]["listeners"]
    assert control.ask("drain", {})["result"] == {"connections": 1}
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker) as closed:
        client.process_data_events(WAIT_S)
    assert closed.value.reply_text == "CONNECTION_FORCED - Node was put into maintenance mode"
    assert [is_open(port) for port in ports] == [False, False]
    status = control.ask("status", {})["result"]
    assert (status["under_maintenance"], status["listeners"]) == (True, listening)
    assert control.ask("drain", {})["result"] == {"connections": 0}
    for _ in range(2):
        assert control.ask("revive", {})["result"] == {}
    assert [is_open(port) for port in ports] == [True, True]
    assert not control.ask("status", {})["result"]["under_maintenance"]
    connected(broker).close()


def test_revive_reports_a_port_that_is_in_use(broker: Running, control: ControlClient) -> None:
    control.ask("drain", {})
    with socket.create_server(("127.0.0.1", broker.port)):
        error = control.ask("revive", {})["error"]
        assert error["code"] == "failed"
        assert error["text"].startswith(f"cannot listen on 127.0.0.1:{broker.port}: ")
        assert control.ask("status", {})["result"]["under_maintenance"]
    assert control.ask("revive", {})["result"] == {}
    assert is_open(broker.port)


def test_suspend_listeners_keeps_open_connections(broker: Running, control: ControlClient) -> None:
    with connected(broker) as client:
        for _ in range(2):
            assert control.ask("suspend_listeners", {})["result"] == {}
        assert not is_open(broker.port)
        client.channel().queue_declare("still here")
        assert not control.ask("status", {})["result"]["under_maintenance"]
        for _ in range(2):
            assert control.ask("resume_listeners", {})["result"] == {}
        assert is_open(broker.port)
