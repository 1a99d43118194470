"""`ctl` commands that set the alarm limits, and that stop and start the broker."""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from amqbroker import cli
from amqbroker.testing import Broker
from tests.support.ports import free_port
from tests.support.process import broker_process


def invoke(folder: object, *args: str) -> Result:
    return CliRunner().invoke(cli.main, ["ctl", "--data-dir", str(folder), *args])


@pytest.mark.parametrize(
    ("tight", "loose", "reason"),
    [
        (
            ("set_vm_memory_high_watermark", "0.000000001"),
            ("set_vm_memory_high_watermark", "1"),
            "memory",
        ),
        (
            ("set_vm_memory_high_watermark", "absolute", "1MiB"),
            ("set_vm_memory_high_watermark", "absolute", "1000GB"),
            "memory",
        ),
        (("set_disk_free_limit", "1000000GB"), ("set_disk_free_limit", "1000"), "disk"),
        (
            ("set_disk_free_limit", "mem_relative", "100"),
            ("set_disk_free_limit", "mem_relative", "0"),
            "disk",
        ),
    ],
)
def test_memory_and_disk_limits_raise_and_clear_alarms(
    running: Broker, tight: tuple[str, ...], loose: tuple[str, ...], reason: str
) -> None:
    folder = running.config.data_dir
    assert invoke(folder, *tight).exit_code == 0
    alarm = invoke(folder, "check_local_alarms")
    assert (alarm.exit_code, alarm.stderr) == (
        69,
        f"amqbroker: low on {reason}: publishers are blocked\n",
    )
    assert invoke(folder, *loose).exit_code == 0
    assert invoke(folder, "check_local_alarms").exit_code == 0


def test_an_invalid_disk_limit_exits_with_64(running: Broker) -> None:
    for args in (("much",), ("absolute", "1GB"), ("1GB", "2GB", "3GB"), ()):
        wrong = invoke(running.config.data_dir, "set_disk_free_limit", *args)
        assert wrong.exit_code == 64, args


@pytest.mark.long
def test_stop_app_and_start_app_stop_and_restart_the_broker(tmp_path: Path) -> None:
    folder = tmp_path / "data"
    with broker_process(folder, listeners=[f"127.0.0.1:{free_port()}"]) as process:
        assert invoke(folder, "stop_app").exit_code == 0
        assert invoke(folder, "ping").exit_code == 0
        for command in ("check_running", "status", "list_queues"):
            refused = invoke(folder, command)
            assert refused.exit_code == 69
            assert refused.stderr == (
                "amqbroker: the broker was stopped by stop_app: run start_app to start it\n"
            )
        assert invoke(folder, "await_startup", "--timeout", "0.1").exit_code == 75
        assert invoke(folder, "start_app").stdout == "the broker is running\n"
        assert invoke(folder, "check_running").exit_code == 0
        process.connect()
