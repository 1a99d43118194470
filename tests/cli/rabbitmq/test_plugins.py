"""The `rabbitmq-plugins` commands."""

import json
from pathlib import Path

import pika
import pytest

from amqbroker.management.plugins import PLUGINS
from amqbroker.testing import Broker, broker
from tests.support.admin import ctl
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


def refusal_of_a_listener(running: Broker) -> str:
    url = running.url.replace("guest:guest@", "listener:secret@")
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        try:
            channel.queue_bind(queue, "amq.rabbitmq.event", "queue.#")
        except pika.exceptions.ChannelClosedByBroker as error:
            return error.reply_text
    return ""


def test_the_event_plugin_admits_listeners_until_it_is_disabled(tmp_path: Path) -> None:
    with broker(data_dir=str(tmp_path)) as running:
        invoke(running, "add_user", "listener", "secret")
        invoke(running, "set_permissions", "listener", ".*", ".*", ".*")
        assert invoke(running, "enable", HASH).stderr == ""
        assert "auth.event_readers" in refusal_of_a_listener(running)
        assert EVENTS not in invoke(running, "list", "-e", "-m").stdout
        assert invoke(running, "is_enabled", EVENTS).exit_code == 69
        assert invoke(running, "enable", EVENTS).stderr == ""
        assert EVENTS in invoke(running, "list", "-e", "-m").stdout
        assert invoke(running, "is_enabled", EVENTS).exit_code == 0
        assert refusal_of_a_listener(running) == ""
        running.restart()
        assert refusal_of_a_listener(running) == ""
        invoke(running, "disable", EVENTS)
        assert refusal_of_a_listener(running)
        running.restart()
        assert refusal_of_a_listener(running)


def test_the_event_plugin_is_not_silently_lost_without_a_data_directory(tmp_path: Path) -> None:
    assert "auth.event_readers" in invoke(str(tmp_path / "none"), "enable", EVENTS).stderr


@pytest.mark.parametrize("has_listeners", [False, True])
def test_a_plugin_that_stays_off_names_its_setting(has_listeners: bool) -> None:
    listeners = ["127.0.0.1:0"] * has_listeners
    with broker(management={"listeners": listeners, "metrics_listeners": listeners}) as running:
        result = invoke(running, "enable", "--all")
    named = [line.split()[-2] for line in result.stderr.splitlines()]
    logins = ["auth.http.user_path", "auth.oauth.resource_server_id", "tls.mechanisms"]
    http = [] if has_listeners else ["management.listeners", "management.metrics_listeners"]
    assert (result.exit_code, named) == (0, logins + http)


def test_a_backup_keeps_the_event_plugin(tmp_path: Path) -> None:
    with broker(data_dir=str(tmp_path / "data")) as running:
        invoke(running, "enable", EVENTS)
        assert ctl.invoke(running, "backup", str(tmp_path / "backup")).exit_code == 0
    assert explicit(str(tmp_path / "backup")) == [EVENTS]
