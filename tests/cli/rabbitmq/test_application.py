"""`rabbitmqctl` commands that set the alarm limits, and that stop and start the broker."""

from pathlib import Path

import pytest

from amqbroker.testing import Broker
from tests.support.admin.rabbitmqctl import invoke
from tests.support.process import broker_process


@pytest.mark.parametrize(
    ("args", "exit_code", "text"),
    [
        (("set_vm_memory_high_watermark", "1.5"), 65, "from 0.0 to 1.0, got '1.5'"),
        (("set_vm_memory_high_watermark", "absolute", "much"), 65, "got 'much'"),
        (("set_disk_free_limit", "much"), 65, "got 'much'"),
        (("set_disk_free_limit", "1", "2"), 64, "expected a size, or 'mem_relative'"),
    ],
)
def test_an_invalid_memory_or_disk_limit_is_refused(
    running: Broker, args: tuple[str, ...], exit_code: int, text: str
) -> None:
    wrong = invoke(running, *args)
    assert wrong.exit_code == exit_code
    assert text in wrong.stderr


def test_a_stopped_broker_says_how_to_start_it(tmp_path: Path) -> None:
    folder = str(tmp_path / "data")
    with broker_process(tmp_path / "data"):
        assert invoke(folder, "stop_app").exit_code == 0
        refused = invoke(folder, "-q", "list_queues")
        assert (refused.exit_code, refused.stdout) == (64, "")
        assert "Start it with 'rabbitmqctl start_app'" in refused.stderr
