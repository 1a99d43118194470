"""The `ctl list_*` commands."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pika
import pytest
from click.testing import CliRunner

from amqbroker import cli
from amqbroker.testing import Broker, broker
from tests.support.admin.ctl import invoke


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Broker]:
    vhosts = [{"name": "/"}, {"name": "other"}]
    with broker(data_dir=str(tmp_path / "data"), vhosts=vhosts) as amqp:
        yield amqp


def test_list_commands_print_the_selected_columns_in_each_format(running: Broker) -> None:
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("q", durable=True)
        channel.basic_publish("", "q", b"hello")
        channel.basic_consume("q", lambda *_: None, consumer_tag="tag")
        result = invoke(running, "list_queues", "name", "consumers", "durable")
        assert result.stdout.split() == [
            *("name", "consumers", "durable"),
            *("------", "-----------", "---------"),
            *("q", "1", "true"),
        ]
        assert invoke(running, "-s", "list_queues", "name").stdout == "q\n"
        commas = invoke(running, "-s", "list_queues", "name,", "consumers,durable")
        assert commas.stdout.split() == ["q", "1", "true"]
        pretty = invoke(running, "list_queues", "--formatter", "pretty_table", "name")
        assert pretty.stdout == "name\n------\nq\n"
        assert invoke(running, "list_queues", "-p", "other", "-s").stdout == ""
        everywhere = invoke(running, "list_queues", "--all-vhosts", "--json", "vhost", "name")
        assert json.loads(everywhere.stdout) == [{"vhost": "/", "name": "q"}]
        for name, column, value in (
            ("list_consumers", "consumer_tag", "tag"),
            ("list_connections", "user", "guest"),
            ("list_channels", "vhost", "/"),
        ):
            assert invoke(running, name, "-s", column).stdout == f"{value}\n"
        csv = invoke(running, "list_exchanges", "--formatter", "csv", "name", "internal")
        assert "amq.rabbitmq.trace,true" in csv.stdout.splitlines()
        assert invoke(running, "list_bindings", "--formatter", "tsv", "-s", "routing_key").stdout


def test_list_queues_accepts_online_local_and_offline(running: Broker) -> None:
    """Scripts written for rabbitmqctl use these filters."""
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        connection.channel().queue_declare("q")
    for nodes in (["--online"], ["--local"], ["--online", "--offline"], ["--local", "--offline"]):
        assert invoke(running, "-s", "list_queues", "name", *nodes).stdout == "q\n"
    assert invoke(running, "list_queues", "name", "--offline").stdout.split() == ["name", "------"]
    assert invoke(running, "list_queues", "nam", "--offline").exit_code == 64


def test_an_unknown_column_or_vhost_is_reported(running: Broker) -> None:
    result = invoke(running, "list_queues", "nam")
    assert result.exit_code == 64
    assert result.stderr.startswith("amqbroker: queues have no column 'nam' (did you mean name?)")
    result = invoke(running, "list_queues", "-p", "nowhere")
    assert (result.exit_code, result.stderr) == (
        69,
        "amqbroker: Virtual host 'nowhere' does not exist\n",
    )


@pytest.mark.long
def test_shell_completion_offers_queue_vhost_and_user_names(running: Broker) -> None:
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        for name in ("orders", "invoices", "orders.dead"):
            connection.channel().queue_declare(name)
    folder = f"--data-dir {running.config.data_dir}"
    assert completed(f"{folder} purge_queue ord") == ["orders", "orders.dead"]
    assert completed(f"purge_queue {folder} -p oth") == ["other"]
    assert completed(f"purge_queue {folder} -p other ord") == []
    assert completed(f"{folder} delete_user g") == ["guest"]


@pytest.mark.parametrize(
    "words",
    ["--data-dir /nowhere purge_queue q", "--config /nowhere purge_queue q", "stop_app q"],
)
def test_shell_completion_is_silent_without_a_broker(words: str) -> None:
    assert completed(words) == []


def completed(words: str) -> list[str]:
    """Return bash's completions for the last word of an `amqbroker ctl` command line."""
    variables = {
        "_AMQBROKER_COMPLETE": "bash_complete",
        "COMP_WORDS": f"amqbroker ctl {words}",
        "COMP_CWORD": str(len(words.split()) + 1),
    }
    result = CliRunner().invoke(cli.main, [], env=variables, prog_name="amqbroker")
    assert (result.exception, result.stderr) == (None, "")
    return [line.removeprefix("plain,") for line in result.stdout.split()]


def test_a_character_that_stdout_cannot_encode_is_printed_as_a_question_mark(
    running: Broker,
) -> None:
    assert invoke(running, "add_vhost", "\u65e5\xf6").exit_code == 0
    command = [sys.executable, "-m", "amqbroker", "ctl", "--data-dir", running.config.data_dir]
    environment = {**os.environ, "PYTHONIOENCODING": "latin-1"}
    ended = subprocess.run(
        [*command, "-s", "list_vhosts"], capture_output=True, env=environment, check=False
    )
    assert (ended.returncode, ended.stderr) == (0, b"")
    assert ended.stdout.split() == [b"/", b"other", b"?\xf6"]


def test_queues_are_sorted_by_name(tmp_path: Path) -> None:
    with (
        broker(data_dir=str(tmp_path)) as running,
        pika.BlockingConnection(pika.URLParameters(running.url)) as connection,
    ):
        for name in ("m", "z", "a"):
            connection.channel().queue_declare(name)
        assert invoke(running, "-s", "list_queues", "name").stdout.split() == ["a", "m", "z"]
