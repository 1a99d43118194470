"""`ctl` commands that deploy a topology from a file, and that remove exchanges and bindings."""

from functools import partial
from typing import Final

import click

from amqbroker.cli.ctl.access import parse_json_object
from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.definitions import read_definitions
from amqbroker.cli.ctl.dry_run import YES_OPTION, should_ask
from amqbroker.cli.ctl.lists import optional_vhost, vhost_option
from amqbroker.cli.ctl.plan_output import confirm_losses, print_plan
from amqbroker.console.client import EXIT_UNAVAILABLE, request, request_document, request_rows
from amqbroker.console.exits import fail
from amqbroker.console.output import print_info

# The exit code of a dry run that finds differences.
EXIT_DRIFT: Final = 2


@ctl_command()
@optional_vhost("Apply to this virtual host, and change nothing outside it.")
@click.option(
    "--dry-run", is_flag=True, help="Change nothing, and exit with 2 if anything differs."
)
@click.option(
    "--prune",
    metavar="PATTERN",
    help="Remove the queues, exchanges, bindings, policies and links that match this regular "
    "expression and that the file lacks, unless they are temporary or in use.",
)
@click.option(
    "--allow-message-loss",
    is_flag=True,
    help="Also make changes that drop or dead-letter messages, or leave a route without a target.",
)
@YES_OPTION
@click.argument("file")
def apply_definitions(
    vhost: str, dry_run: bool, prune: str | None, allow_message_loss: bool, file: str
) -> None:
    """Make the broker match a definitions file.

    FILE has RabbitMQ's format, as JSON or YAML, and - is standard input. Unlike an import, this
    changes the arguments and types of existing queues. It prints each object that it creates (+),
    changes (~) or removes (-).

    Nothing changes if a part of the file is impossible, would destroy messages, or would leave a
    dead-letter or alternate route without a queue.
    """
    if prune == "":
        raise click.UsageError("--prune is empty: to match every name, use '.*'")
    apply = partial(
        request_document,
        "apply_definitions",
        definitions=read_definitions(file),
        vhost=vhost,
        prune=prune or "",
        allow_message_loss=allow_message_loss,
    )
    if allow_message_loss and not dry_run and should_ask():
        confirm_losses(partial(apply, dry_run=True))
    plan = apply(dry_run=dry_run)
    print_plan(plan, is_dry_run=dry_run)
    if dry_run and plan["changes"]:
        raise click.exceptions.Exit(EXIT_DRIFT)


@ctl_command()
@vhost_option
@click.option("-u", "--if-unused", is_flag=True, help="Fail if the exchange has bindings.")
@click.argument("name", metavar="EXCHANGE")
def delete_exchange(vhost: str, if_unused: bool, name: str) -> None:
    """Delete an exchange with its bindings and its delayed messages."""
    if not request_rows("list_exchanges", vhost=vhost, name=name, columns=["name"])[1]:
        fail(EXIT_UNAVAILABLE, f"there is no exchange '{name}' in vhost '{vhost}'")
    request("delete_exchange", vhost=vhost, name=name, if_unused=if_unused)
    print_info(f"exchange '{name}' deleted")


@ctl_command()
@vhost_option
@click.option(
    "--destination-type",
    "destination_kind",
    type=click.Choice(("queue", "exchange")),
    default="queue",
    show_default=True,
    help="The kind of DESTINATION.",
)
@click.option(
    "--arguments",
    default="{}",
    callback=parse_json_object,
    help="The binding's arguments, as JSON.",
)
@click.argument("source")
@click.argument("destination")
@click.argument("routing_key", default="")
def unbind(vhost: str, destination: str, **binding: object) -> None:
    """Remove a binding, as list_bindings shows it."""
    keys = ["source", "destination_kind", "routing_key", "arguments"]
    _, rows = request_rows(
        "list_bindings", vhost=vhost, name=destination, columns=["source_name", *keys[1:]]
    )
    if [binding[key] for key in keys] not in rows:
        fail(EXIT_UNAVAILABLE, "there is no such binding: compare it with list_bindings")
    request("unbind", vhost=vhost, destination=destination, **binding)
    print_info("binding removed")
