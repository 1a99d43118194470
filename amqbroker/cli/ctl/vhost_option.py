"""The rule for --vhost in `ctl` and `rabbitmqctl`: a command obeys it, or refuses it."""

from collections.abc import Callable
from typing import Final

import click
from click.core import ParameterSource

# The commands that ask whether a node is well. Their answer holds for each of its virtual hosts.
NODE_QUERY_PREFIXES: Final = (
    *("await_", "check_", "cluster_status", "is_booting", "is_running", "node_health_check"),
    *("ping", "status", "wait"),
)


def find_vhost_option(command: click.Command) -> click.Parameter | None:
    """Return the command's option --vhost, if it has one."""
    return next((each for each in command.params if "--vhost" in each.opts), None)


def given_vhost(context: click.Context, is_obeyed: Callable[[], bool]) -> str:
    """Return the virtual host on the command line, or "". Raise UsageError if it cannot apply."""
    option = find_vhost_option(context.command)
    name = str(option and option.name)
    if context.get_parameter_source(name) is not ParameterSource.COMMANDLINE:
        return ""
    command = str(context.command.name)
    if not is_obeyed():
        if command.startswith(NODE_QUERY_PREFIXES):
            return ""
        raise click.UsageError(f"{command} does not apply to a single virtual host: omit --vhost")
    if not context.params[name]:
        raise click.UsageError("--vhost is empty")
    for flag, text in ("all_vhosts", "--all-vhosts"), ("everywhere", "--global"):
        if context.params.get(flag):
            raise click.UsageError(f"{text} cannot be combined with --vhost")
    return str(context.params[name])


def obeys_vhost(command: click.Command) -> bool:
    """Return whether a `ctl` command can be confined to a virtual host."""
    option = find_vhost_option(command)
    return option is not None and option.expose_value
