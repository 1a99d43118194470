"""The `rabbitmq-plugins` commands."""

from __future__ import annotations

import json
from pathlib import Path

from amqbroker.management.plugins import PLUGINS
from amqbroker.testing import Broker, broker
from tests.support.admin.rabbitmqctl import invoke

HASH, EVENTS = "rabbitmq_consistent_hash_exchange", "rabbitmq_event_exchange"


def explicit(running: Broker | str) -> list[str]:
    return invoke(running, "-q", "list", "-E", "-m").stdout.split()


def test_enabled_plugins_persist_across_restarts(tmp_path: Path) -> None:
    folder = str(tmp_path / "data")
    with broker(data_dir=folder) as running:
        assert explicit(running) == []
        assert invoke(running, "enable", "--online", HASH, EVENTS).exit_code == 0
        assert explicit(running) == [HASH, EVENTS]
        assert invoke(running, "disable", HASH).exit_code == 0
    assert explicit(folder) == [EVENTS]
    assert invoke(folder, "set", "--offline", HASH).exit_code == 0
    with broker(data_dir=folder) as running:
        assert explicit(running) == [HASH]
        status = json.loads(invoke(running, "status", "--formatter", "json").stdout)
        assert status["active_plugins"] == [HASH]


def test_built_in_plugins_are_enabled_without_a_data_directory(tmp_path: Path) -> None:
    folder = tmp_path / "none"
    assert invoke(str(folder), "enable", "--offline", HASH).exit_code == 0
    assert not folder.exists()
    assert invoke(str(folder), "-q", "list", "-m").stdout.split() == list(PLUGINS)
    assert invoke(str(folder), "is_enabled", HASH).exit_code == 0


def test_an_unwritable_enabled_plugins_file_is_reported(running: Broker) -> None:
    file = Path(running.config.data_dir) / "enabled_plugins"
    file.mkdir()
    result = invoke(running, "-q", "enable", HASH)
    assert (result.exit_code, result.stderr) == (
        70,
        f"Error:\n{file}: cannot be written: Is a directory\n",
    )


def test_an_unsupported_plugin_cannot_be_enabled(running: Broker) -> None:
    result = invoke(running, "-q", "enable", "rabbitmq_mqtt")
    assert (result.exit_code, result.stderr) == (
        70,
        "Error:\n{:plugins_not_found, [:rabbitmq_mqtt]}\n",
    )
    assert invoke(running, "disable", "rabbitmq_mqtt").exit_code == 0
    assert invoke(running, "is_enabled", "rabbitmq_mqtt").exit_code == 69


def test_the_plugin_list_marks_explicit_and_implicit_plugins(running: Broker) -> None:
    invoke(running, "enable", HASH)
    lines = invoke(running, "list", "exchange").stdout.splitlines()
    assert f"[E*] {HASH}" in lines[4]
    assert "[e*] rabbitmq_delayed_message_exchange" in lines[5]
    assert invoke(running, "list", "(").exit_code == 64
