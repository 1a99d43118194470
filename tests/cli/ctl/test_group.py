"""The `amqbroker ctl` group: common options, usage errors and help."""

import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from amqbroker import cli
from amqbroker.cli.ctl.group import ctl
from amqbroker.testing import Broker


def invoke(*args: str) -> Result:
    return CliRunner().invoke(cli.main, ["ctl", *args], prog_name="amqbroker")


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("list_quues",), "No such command 'list_quues'"),
        (("force-boot",), "'force-boot' is not supported: use take_over to run a node"),
        (("help", "version"), "'version' is not supported: use amqbroker --version."),
        (("purge_queue",), "Missing argument 'QUEUE'"),
        (("list_queues", "--formatter", "xml"), "Invalid value for '--formatter'"),
        (("publish", "q", "m", "--header", "x"), "'x' is not of the form NAME=VALUE"),
        (("publish", "q", "m", "--header", "x:=y"), "'y' is not valid JSON"),
        (("publish", "q", "m", "--header", "x:=" + "[" * 100_000), "is not valid JSON"),
        (("ping", "--timeout", "nan"), "nan is not a valid timeout"),
        (("publish", "q", "m", "--file", "f"), "give either a body or --file"),
        (
            ("close_all_connections", "--global", "--user", "u", "why"),
            "--global cannot be combined",
        ),
        (("ping", "--config", "/nonexistent"), "/nonexistent: cannot be read: No such file"),
    ],
)
def test_a_usage_error_exits_with_64_and_gives_a_hint(
    tmp_path: Path, args: tuple[str, ...], text: str
) -> None:
    result = invoke(*args)
    assert result.exit_code == 64
    assert text in result.stderr.replace("\n", " ")


def test_an_unknown_option_is_named_in_the_error() -> None:
    result = invoke("--colour")
    assert result.exit_code == 64
    # The text between the two depends on click's version.
    assert "No such option" in result.stderr
    assert "--colour" in result.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "text"),
    [
        (("add_user", "ann"), "standard input is closed: give the password as an argument"),
        (("publish", "q"), "standard input is closed: give a body or --file"),
        (("import_definitions",), "standard input is closed: specify a FILE"),
    ],
)
def test_a_closed_standard_input_is_a_usage_error(command: tuple[str, ...], text: str) -> None:
    program = ["sh", "-c", 'exec "$@" <&-', "sh", sys.executable, "-m", "amqbroker", "ctl"]
    ended = subprocess.run([*program, *command], capture_output=True, text=True, check=False)
    assert ended.returncode == 64
    assert text in ended.stderr


def test_command_names_may_use_hyphens(tmp_path: Path) -> None:
    assert "list_queues" in invoke("list_queues", "--help").output
    assert invoke("list-queues", "--help").exit_code == 0
    result = invoke("list-queues", "--data-dir", str(tmp_path))
    assert result.stderr == (
        f"amqbroker: no broker is running in the data directory {tmp_path}; "
        "select another with --data-dir or --config, or use `amqbroker ctl --remote`\n"
    )


def test_the_help_command_equals_the_help_option() -> None:
    assert invoke("help", "list_queues").output == invoke("list_queues", "--help").output
    assert invoke("help").output == invoke("--help").output
    assert invoke("help", "nonsense").exit_code == 64
    assert invoke("--data-dir", "x", "-q", "help", "ping").output == invoke("ping", "--help").output


@pytest.mark.parametrize("command", ["status", "backup"])
def test_top_level_status_and_backup_use_the_exit_codes_of_ctl(command: str) -> None:
    for args in (("--nonsense",), ("--config", "/nonexistent", *["copy"][: command == "backup"])):
        assert CliRunner().invoke(cli.main, [command, *args]).exit_code == 64


@pytest.mark.parametrize(
    "args",
    [
        ("add_user", "ann", "s3cret", "with", "s3cret"),
        ("set_parameter", "shovel", "s", '{"src-uri": "amqp://ann:s3cret@host"'),
        ("set_policy", "p", ".*", '"amqp://ann:s3cret@host"'),
        ("publish", "q", "m", "--header", 'a:={"password": "s3cret"'),
    ],
)
def test_no_error_shows_a_password(args: tuple[str, ...]) -> None:
    result = invoke(*args)
    assert result.exit_code == 64
    assert "s3cret" not in result.output


@pytest.mark.parametrize(
    "mistake",
    [
        "tls_listeners: ['127.0.0.1:5671']\ntls: {certificate: gone.pem, key: gone.pem}",
        "limits: {frame_max: many}",
        "users: [",
    ],
)
def test_ctl_finds_the_data_directory_despite_configuration_errors(
    tmp_path: Path, mistake: str
) -> None:
    file = tmp_path / "amqbroker.yaml"
    file.write_text(f"data_dir: {tmp_path}\n{mistake}\n")
    result = invoke("--config", str(file), "ping")
    assert (result.exit_code, result.stderr[:40]) == (
        69,
        "amqbroker: no broker is running in the d",
    )


def test_every_command_accepts_the_common_options() -> None:
    for name, command in ctl.commands.items():
        options = {each for parameter in command.params for each in parameter.opts}
        assert {"--formatter", "--silent", "--quiet", "--timeout", "--data-dir"} <= options, name


def test_node_and_vhost_options_may_precede_or_follow_the_command(running: Broker) -> None:
    of_folder = ("--data-dir", running.config.data_dir, "-q")
    assert invoke(*of_folder, "add_vhost", "app").exit_code == 0
    assert invoke(*of_folder, "set_permissions", "-p", "app", "guest", "a", "b", "c").exit_code == 0
    listed = "user    configure    write    read\n------  -----------  -------  ------\nguest   "
    for args in (
        ("-n", "rabbit", "-p", "app", "list_permissions"),
        ("--vhost", "app", "list_permissions", "--node", "rabbit@host", "-l"),
        ("-p", "/", "list_permissions", "-n", "rabbit", "-p", "app"),
    ):
        assert invoke(*of_folder, *args).stdout == f"{listed}a            b        c\n"
    for args in (("-p", "app", "ping"), ("list_user_permissions", "guest", "-p", "app")):
        assert invoke(*of_folder, *args).exit_code == 0


def test_every_command_has_help_text() -> None:
    for name, command in ctl.commands.items():
        assert command.help, name
        assert "-" not in name


def test_no_argument_has_the_name_of_an_option() -> None:
    """If two parameters shared a name, Click would pass the value of one to the other."""
    for name, command in ctl.commands.items():
        names = [parameter.name for parameter in command.params]
        assert len(set(names)) == len(names), name
