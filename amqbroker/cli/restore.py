"""`amqbroker restore`: replaces the data of a stopped broker or cluster with a backup.

The backup is copied and verified first. The command then leaves a notice for the other nodes
(server/cluster/restore_notice.py), and swaps the files (store/io/swap.py).
"""

from pathlib import Path

import click

from amqbroker import presence
from amqbroker.console.configuration import load_config
from amqbroker.console.data_dir import data_dir_options, find_data_dir
from amqbroker.console.exits import EXIT_FAILED, fail


@click.command()
@click.argument("backup", type=click.Path(exists=True, allow_dash=True, path_type=Path))
@data_dir_options
@click.option(
    "--node-only", is_flag=True, help="Replace only this node's data, and do not start it."
)
@click.option("--partial", is_flag=True, help="Accept a backup that lacks other nodes' queues.")
@click.option(
    "--force",
    is_flag=True,
    help="Accept a damaged or foreign backup, or replace another node's restore.",
)
def restore(backup: Path, config_file: str | None, data_dir: str | None, **flags: bool) -> None:
    """Restore a stopped broker or cluster from a backup.

    BACKUP is a directory, a tar archive of one, or - for an archive on standard input. In a
    cluster, run it on one node, and then start the others. Each node keeps its previous data in
    the subdirectory restore.old-TIME. The command can be interrupted and repeated.

    Without --config and --data-dir, it reads /etc/amqbroker/amqbroker.yaml if that exists, and
    starts a broker that `amqbroker cluster install` has set up.
    """
    from amqbroker.deployment.setup.files import SetupError
    from amqbroker.deployment.setup.generation.node_files import BROKER_CONFIG, SYSTEM
    from amqbroker.deployment.setup.installation import services
    from amqbroker.deployment.setup.installation.restoration import Options, restore_backup
    from amqbroker.errors import DiskError
    from amqbroker.server.installation import RECORD_FILE

    options = Options(**flags)
    default = SYSTEM.config / BROKER_CONFIG
    if not (config_file or data_dir) and presence.exists(default):
        config_file = str(default)
    is_default = config_file == str(default) and not data_dir
    is_installed = is_default and presence.exists(SYSTEM.config / RECORD_FILE)
    config, data = load_config(config_file, {}), find_data_dir(config_file, data_dir)
    try:
        kept = restore_backup(backup, config, data, options, is_installed=is_installed)
        click.echo(f"Restored {data}. Its previous data is in {kept}.")
        if is_installed and services.has_systemd() and not options.node_only:
            services.run("systemctl", "start", "--no-block", services.BROKER)
            click.echo("The broker is starting.")
    except SetupError as error:
        fail(EXIT_FAILED, *error.args)
    except (DiskError, OSError) as error:
        fail(EXIT_FAILED, str(error))
    if config.cluster.name and not options.node_only:
        click.echo("Start all nodes. The others keep their data likewise, and copy this node's.")
