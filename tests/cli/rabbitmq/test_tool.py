"""`amqbroker rabbitmqctl` matches the output and exit codes of RabbitMQ's tools."""

import json
import shlex
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from amqbroker import cli
from amqbroker.auth.passwords import rabbit_hash
from amqbroker.testing import Broker
from tests.support.admin.rabbitmqctl import invoke
from tests.support.process import broker_process

FOLDER = Path(__file__).parent


class Step:
    """A command, with the output and exit code of RabbitMQ's own tool."""

    def __init__(self, command: str) -> None:
        self.command = command
        self.output = ""
        self.exit_code = -1


def recorded() -> Iterator[Step]:
    """Yield the steps that `python -m interop.rabbitmqctl.record` recorded."""
    step = Step("")
    for line in (FOLDER / "recorded.txt").read_text(encoding="utf-8").splitlines(keepends=True):
        if line.startswith("$ "):
            step = Step(line[2:].strip())
        elif line.startswith("= "):
            step.exit_code = int(line[2:])
            yield step
        elif not line.startswith("! "):
            step.output += line


def comparable(output: str) -> object:
    """Normalize output for comparison. Neither tool guarantees the order of rows."""
    if output.startswith(("[", "{")):
        found = json.loads(output)
        return sorted(map(json.dumps, found)) if isinstance(found, list) else found
    return sorted(output.splitlines())


# Commands whose output differs: our import is synchronous and reports its result.
OTHERWISE = ("rabbitmqctl import_definitions definitions.json",)
WRONG_USE = 64


@pytest.mark.nightly
def test_output_and_exit_codes_match_the_rabbitmq_recording(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(FOLDER)
    wrong = []
    with broker_process(tmp_path / "data"):
        for step in recorded():
            result = invoke(str(tmp_path / "data"), *shlex.split(step.command)[1:])
            is_same = comparable(result.stdout) == comparable(step.output)
            if result.exit_code != step.exit_code or not (
                is_same or step.exit_code == WRONG_USE or step.command in OTHERWISE
            ):
                wanted = f"$ {step.command}\n{step.output}= {step.exit_code}\n"
                wrong.append(f"{wanted}not\n{result.output}= {result.exit_code}\n")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("lst_users",), "Command 'lst_users' not found.\nDid you mean 'list_users'?"),
        (
            ("join_cluster", "rabbit@b"),
            "a node joins at startup",
        ),
        (("list_users", "extra"), "users have no column 'extra'"),
        (("add_user", "ann", "s3cret", "s3cret"), "a password with spaces needs quotes"),
        (("list_queues", "nonsense"), "queues have no column 'nonsense'"),
    ],
)
def test_a_usage_error_exits_with_64(running: Broker, args: tuple[str, ...], text: str) -> None:
    result = invoke(running, *args)
    assert result.exit_code == 64
    assert text in result.stderr
    assert "s3cret" not in result.output


def test_a_missing_command_prints_the_help_and_exits_with_64() -> None:
    result = CliRunner().invoke(cli.main, ["rabbitmqctl"])
    assert result.exit_code == 64
    assert result.stderr == CliRunner().invoke(cli.main, ["rabbitmqctl", "-?"]).stdout
    assert CliRunner().invoke(cli.main, ["rabbitmqctl", "--version"]).stdout == "3.13.7\n"
    wrapped = ["rabbitmqctl", "--data-dir", "data", "--version"]
    assert CliRunner().invoke(cli.main, wrapped).stdout == "3.13.7\n"


def test_a_missing_broker_exits_with_69(tmp_path: Path) -> None:
    result = invoke(str(tmp_path), "-q", "list_users")
    assert (result.exit_code, result.stdout) == (69, "")
    assert result.stderr.startswith(
        f"Error:\nno broker is running in the data directory {tmp_path}"
    )


def test_options_may_precede_the_command(running: Broker) -> None:
    assert invoke(running, "add_vhost", "a").exit_code == 0
    for args in (
        ("-p", "a", "--priority", "3", "set_policy", "p", ".*", '{"expires": 9}'),
        ("--apply-to", "queues", "set_policy", "-p", "a", "q", ".*", '{"expires": 9}'),
    ):
        assert invoke(running, *args).exit_code == 0
    listed = invoke(running, "-s", "--vhost=a", "list_policies").stdout.splitlines()
    assert sorted(listed) == [
        'a\tp\t.*\tall\t{"expires":9}\t3',
        'a\tq\t.*\tqueues\t{"expires":9}\t0',
    ]


def test_a_validation_error_uses_rabbitmqs_text(running: Broker) -> None:
    result = invoke(running, "set_policy", "p", ".*", '{"max-lenght": 9}')
    assert result.stderr.endswith(
        'Validation failed\n\n[{<<"max-lenght">>,9}] are not recognised policy settings\n'
    )


def test_the_extra_commands_of_ctl_are_available(running: Broker, tmp_path: Path) -> None:
    assert invoke(running, "backup", str(tmp_path / "copy")).exit_code == 0
    assert "Show a queue's messages" in invoke(running, "help", "peek").stdout
    assert "list_queues" in invoke(running, "help").stdout


def test_passwords_can_be_piped_or_pre_hashed(running: Broker) -> None:
    assert invoke(running, "add_user", "ann", stdin="s3cret\n").exit_code == 0
    assert invoke(running, "authenticate_user", "ann", stdin="s3cret\n").exit_code == 0
    hashed = rabbit_hash(b"s3cret", b"salt")
    for command in (("add_user", "bob"), ("change_password", "bob")):
        assert invoke(running, *command, hashed, "--pre-hashed-password").exit_code == 0
        assert invoke(running, "authenticate_user", "bob", "s3cret").exit_code == 0
    assert invoke(running, "change_password", "bob", "").exit_code == 0
    assert invoke(running, "authenticate_user", "bob", "").exit_code == 65
    assert invoke(running, "add_user", "eve").exit_code == 65


def test_the_progress_line_does_not_show_a_password(running: Broker) -> None:
    shovel = '{"src-uri": "amqp://ann:s3cret@localhost"}'
    result = invoke(running, "set_parameter", "federation", "s", shovel)
    assert result.exit_code == 0
    assert "s3cret" not in result.output
    assert "s3cret" in invoke(running, "list_parameters").stdout


def test_hash_password_prints_a_hash_in_the_format_of_rabbitmq():
    printed = (
        CliRunner().invoke(cli.main, ["rabbitmqctl", "hash_password", "s3cret"]).stdout.strip()
    )
    assert printed == rabbit_hash(b"s3cret", b64decode(printed)[:4])
