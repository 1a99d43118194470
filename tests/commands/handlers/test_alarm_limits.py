"""Control commands that change the alarm limits."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from amqbroker.console.client import ControlClient
from amqbroker.testing import broker


@pytest.fixture
def client(tmp_path: Path) -> Iterator[ControlClient]:
    with broker(data_dir=str(tmp_path)), ControlClient(tmp_path) as found:
        yield found


def result(client: ControlClient, command: str, **arguments: object) -> dict[str, object]:
    answer = client.ask(command, arguments)
    assert isinstance(answer["result"], dict), answer
    return answer["result"]


@pytest.mark.parametrize(
    ("command", "section", "key", "tight", "loose", "reason"),
    [
        (
            *("set_vm_memory_high_watermark", "memory", "high_watermark"),
            *("0.000000001", "1.0", "low on memory"),
        ),
        ("set_disk_free_limit", "disk", "free_limit", "1000000GiB", "1000b", "low on disk"),
    ],
)
def test_a_new_alarm_limit_applies_immediately(
    client: ControlClient, command: str, section: str, key: str, tight: str, loose: str, reason: str
) -> None:
    for limit, alarm in ((tight, reason), (loose, "")):
        assert result(client, command, limit=limit) == {}
        assert result(client, "status")["alarm"] == alarm
    settings = result(client, "environment")[section]
    assert isinstance(settings, dict)
    assert settings[key] in (1.0, 1000)


def test_an_invalid_alarm_limit_is_refused(client: ControlClient) -> None:
    before = result(client, "status")["disk_free_limit_bytes"]
    error = client.ask("set_disk_free_limit", {"limit": "much"})["error"]
    assert isinstance(error, dict)
    assert error["code"] == "bad-argument"
    assert error["text"].startswith("disk.free_limit: expected bytes, a size such as 512MiB")
    assert result(client, "status")["disk_free_limit_bytes"] == before
