"""Stopping and restarting a broker within its process, with stop_app and start_app."""

import json
import signal
import socket
from pathlib import Path

import pytest
from pamqp import commands

from amqbroker.console.client import ControlClient, try_ping
from tests.support.polling import WAIT_S, wait_until
from tests.support.ports import free_port
from tests.support.process import BrokerProcess, broker_process

PERSISTENT = commands.Basic.Properties(delivery_mode=2)


def ask(process: BrokerProcess, command: str) -> dict[str, object]:
    with ControlClient(process.data_dir, WAIT_S) as client:
        return client.ask(command, {})


def runs(process: BrokerProcess) -> object:
    return try_ping(process.data_dir).get("running")


def write(file: Path, **limits: object) -> None:
    pages = {"listeners": [], "metrics_listeners": []}
    settings = {"listeners": ["127.0.0.1:0"], "management": pages, "limits": limits}
    file.write_text(json.dumps(settings))


def stop_app(process: BrokerProcess) -> None:
    assert ask(process, "stop_app")["result"] == {}
    wait_until(lambda: runs(process) is False, "the broker has stopped")


def start_app(process: BrokerProcess) -> None:
    assert ask(process, "start_app")["result"] == {}
    wait_until(lambda: runs(process) is True, "the broker serves again", WAIT_S)


@pytest.mark.long
def test_stop_app_and_start_app_restart_the_broker_in_the_same_process(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_port()}"
    with broker_process(tmp_path / "data", listeners=[address]) as process:
        peer = process.connect()
        channel = peer.open_channel()
        channel.declare_queue("lasting", durable=True)
        channel.declare_queue("passing")
        channel.fill("lasting", b"kept", properties=PERSISTENT)
        channel.fill("lasting", b"lost")
        stop_app(process)
        peer.expect_connection_close(320)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((process.host, process.port), WAIT_S)

        pid = process.pid
        start_app(process)
        assert process.pid == pid
        channel = process.channel()
        assert channel.get_bodies("lasting") == [b"kept"]
        assert not channel.queue_exists("passing")


@pytest.mark.long
def test_a_stopped_broker_refuses_queue_commands_and_keeps_its_lock(tmp_path: Path) -> None:
    with broker_process(tmp_path / "data") as process:
        stop_app(process)
        error = ask(process, "list_queues")["error"]
        assert error == {
            "code": "stopped",
            "text": "the broker was stopped by stop_app: run start_app to start it",
        }
        assert ask(process, "stop_app")["result"] == {}
        settings = ask(process, "environment")["result"]
        assert isinstance(settings, dict)
        assert settings["data_dir"] == str(tmp_path / "data")
        with broker_process(tmp_path / "data") as other:
            assert other.failed
            assert other.find_log(f"is in use by process {process.pid}")
        assert ask(process, "shutdown")["result"] == {}
        assert process.wait() == 0


def test_a_stopped_broker_exits_cleanly_on_a_signal(tmp_path: Path) -> None:
    with broker_process(tmp_path / "data") as process:
        stop_app(process)
        process.send_signal(signal.SIGHUP)
        assert process.stop() == 0


@pytest.mark.long
def test_a_failed_start_app_can_be_retried(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_port()}"
    with broker_process(tmp_path / "data", listeners=[address]) as process:
        stop_app(process)
        with socket.create_server((process.host, process.port)):
            assert ask(process, "start_app")["result"] == {}
            wait_until(
                lambda: "Address already in use" in str(try_ping(process.data_dir).get("failure")),
                "the failure is told",
            )
        start_app(process)
        process.connect()


@pytest.mark.long
def test_start_app_rereads_the_configuration(tmp_path: Path) -> None:
    file = tmp_path / "amqbroker.yaml"
    write(file, heartbeat_s=7)
    arguments = ("--config", str(file))
    with broker_process(tmp_path / "data", arguments=arguments) as process:
        stop_app(process)
        write(file, heartbeat_s="many")
        error = ask(process, "start_app")["error"]
        assert isinstance(error, dict)
        assert error["code"] == "bad-data"
        assert "limits.heartbeat_s" in error["text"]
        write(file, heartbeat_s=8)
        start_app(process)
        settings = ask(process, "environment")["result"]
        assert isinstance(settings, dict)
        assert settings["limits"]["heartbeat_s"] == 8
