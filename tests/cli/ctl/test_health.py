"""`ctl` commands for health checks, startup and shutdown."""

import json
import threading
from pathlib import Path

import pika
from click.testing import CliRunner, Result

from amqbroker import cli
from amqbroker.cli.ctl.lists import LIST_COMMANDS
from amqbroker.testing import Broker, broker


def invoke(folder: str, *args: str) -> Result:
    return CliRunner().invoke(cli.main, ["ctl", "--data-dir", folder, *args])


def test_await_startup_waits_for_the_broker_or_times_out(tmp_path: Path) -> None:
    folder = str(tmp_path / "data")
    late = invoke(folder, "await_startup", "--timeout", "0.1")
    assert late.exit_code == 75
    assert (
        late.stderr == f"amqbroker: no broker started in the data directory {folder} within 0.1 s\n"
    )
    results: list[Result] = []
    waiting = threading.Thread(target=lambda: results.append(invoke(folder, "await_startup")))
    waiting.start()
    with broker(data_dir=folder):
        waiting.join()
        assert invoke(folder, "check_running").exit_code == 0
    assert (results[0].exit_code, results[0].stdout) == (0, "the broker is running\n")
    assert invoke(folder, "check_running").exit_code == 69


def test_a_plain_message_can_be_formatted_as_json(running: Broker) -> None:
    folder = running.config.data_dir
    result = invoke(folder, "check_running", "--formatter", "json")
    assert json.loads(result.stdout) == {"message": "the broker is running"}
    assert invoke(folder, "check_running", "--formatter", "csv").stdout == "the broker is running\n"
    assert invoke(folder, "--json", "check_running", "-q").stdout == ""


def test_listeners_are_listed_and_checked_by_port(running: Broker) -> None:
    folder = running.config.data_dir
    listed = invoke(folder, "listeners", "--json")
    assert json.loads(listed.stdout) == [
        {"interface": running.host, "port": running.port, "protocol": "amqp"}
    ]
    assert invoke(folder, "check_port_listener", str(running.port)).exit_code == 0
    other = 1 if running.port != 1 else 2
    wrong = invoke(folder, "check_port_listener", str(other))
    assert wrong.exit_code == 69
    assert wrong.stderr == (
        f"amqbroker: the broker is not listening on port {other}; its ports are {running.port}\n"
    )
    assert invoke(folder, "check_port_listener", "x").exit_code == 64
    assert f"{running.host}:{running.port} (amqp)" in invoke(folder, "status").stdout


def test_check_local_alarms_fails_during_an_alarm(tmp_path: Path) -> None:
    folder = str(tmp_path / "data")
    with broker(data_dir=folder):
        assert invoke(folder, "check_local_alarms").stdout == "no alarm\n"
    with broker(data_dir=folder, disk={"free_limit": 100.0}):
        low = invoke(folder, "check_local_alarms")
        while low.exit_code == 0:
            low = invoke(folder, "check_local_alarms")
        assert low.exit_code == 69
        assert low.stderr.endswith(": publishers are blocked\n")


def test_the_report_includes_every_listing_but_no_passwords(tmp_path: Path) -> None:
    folder = str(tmp_path / "data")
    everything = {"configure": ".*", "write": ".*", "read": ".*"}
    user = {"name": "ann", "password": "s3cret", "permissions": {"/": everything}}
    with (
        broker(data_dir=folder, users=[user]) as running,
        pika.BlockingConnection(
            pika.URLParameters(f"amqp://ann:s3cret@{running.host}:{running.port}")
        ) as connection,
    ):
        connection.channel().queue_declare("orders")
        shovel = '{"src-uri": "amqp://ann:s3cret@a", "dest-uri": ["amqp://b?password=s3cret"]}'
        assert invoke(folder, "set_parameter", "federation", "s", shovel).exit_code == 0
        assert invoke(folder, "set_global_parameter", "g", shovel).exit_code == 0
        text = invoke(folder, "report").stdout
        document = json.loads(invoke(folder, "--json", "report").stdout)
    lists = [str(command.name) for command in LIST_COMMANDS]
    assert set(document) == {"status", "environment", *lists}
    assert document["list_queues"] == [{"name": "orders", "messages": 0}]
    for name in ("status", "environment", *lists):
        assert f"\n{name}\n" in f"\n{text}"
    assert "orders" in text
    assert "s3cret" not in text
    assert "s3cret" not in json.dumps(document)


def test_shutdown_stops_the_broker_with_or_without_waiting(tmp_path: Path) -> None:
    folder = str(tmp_path / "data")
    with broker(data_dir=folder):
        assert invoke(folder, "shutdown").stdout == "the broker has stopped\n"
        assert invoke(folder, "check_running").exit_code == 69
    with broker(data_dir=folder):
        assert invoke(folder, "shutdown", "--no-wait").stdout == "the broker is stopping\n"
    assert invoke(folder, "shutdown").exit_code == 69
