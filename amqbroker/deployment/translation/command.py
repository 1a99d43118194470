"""The `translate-config` command."""

from pathlib import Path

import click


@click.command("translate-config")
@click.argument("path", type=click.Path(path_type=Path, readable=False))
@click.option(
    "--plugins",
    metavar="FILE",
    type=click.Path(path_type=Path, readable=False),
    help="RabbitMQ's enabled_plugins, if it is in another directory.",
)
@click.option(
    "--output",
    metavar="FILE",
    help="Create this file, readable only by you, instead of printing the result.",
)
@click.option(
    "--zookeeper",
    metavar="HOST:PORT",
    multiple=True,
    help="Configure a cluster node that uses this ZooKeeper server. Can be repeated.",
)
@click.option(
    "--accept",
    metavar="KEY",
    multiple=True,
    help="Continue although this key is reported as unsafe. Can be repeated.",
)
def translate_config(
    path: Path,
    plugins: Path | None,
    output: str | None,
    zookeeper: tuple[str, ...],
    accept: tuple[str, ...],
) -> None:
    """Translate RabbitMQ's configuration to amqbroker.yaml.

    PATH is rabbitmq.conf or its directory. The command also reads conf.d, enabled_plugins,
    advanced.config and rabbitmq-env.conf in that directory. The result may contain passwords.

    Nothing is written if the result would admit a client that RabbitMQ refuses or keep messages
    less safely (exit code 1), or if a line is invalid (exit code 2).
    """
    # Imported here, because `amqbroker --help` loads this module.
    from amqbroker.deployment.translation.run import run_translation

    run_translation(path, plugins, output, zookeeper, accept)
