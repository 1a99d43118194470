"""Runs `amqbroker rabbitmqctl` in-process against a test broker."""

from click.testing import CliRunner, Result

from amqbroker import cli
from amqbroker.testing import Broker


def invoke(running: Broker | str, *args: str, stdin: str = "") -> Result:
    """Run a rabbitmqctl command against a broker or a data directory."""
    folder = running if isinstance(running, str) else running.config.data_dir
    return CliRunner().invoke(
        cli.main,
        ["rabbitmqctl", "--data-dir", folder, *args],
        input=stdin,
        env={"RABBITMQ_NODENAME": "rabbit@localhost"},
    )
