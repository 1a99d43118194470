"""Commands of `amqbroker ctl` for a node of a cluster."""

from __future__ import annotations

from typing import Final

import click

from amqbroker.cli.client import EXIT_UNAVAILABLE, ask, broker_options
from amqbroker.cli.common import fail
from amqbroker.cli.critical_queues import CLASSIC, QUORUM, endangered, is_only_node
from amqbroker.cli.output import output_options, say, show_rows, wants_json

MEMBER_COLUMNS: Final = (
    *("name", "address", "running", "controller", "draining", "leads", "lacking", "alarms"),
)


@click.command("cluster_status")
@broker_options
@output_options
def cluster_status() -> None:
    """List the nodes of the cluster: how many queues each leads, how many of these lack copies, and
    its alarms."""
    status = ask("cluster_status")
    members = status["members"]
    assert isinstance(members, list), members
    rows = []
    for member in members:
        short = [name for name in ("memory", "disk") if member[f"{name}_alarm"]]
        short += ["disk hangs"] if member["disk_hangs"] else []
        rows.append([*(member[name] for name in MEMBER_COLUMNS[:-1]), ", ".join(short)])
    if not wants_json():
        say(f"node '{status['node']}' is {status['state']}")
        if not status["coordinator_answers"]:
            say("ZooKeeper does not answer: no node can be taken out or let in")
    show_rows(list(MEMBER_COLUMNS), rows)


@click.command("forget_cluster_node")
@broker_options
@output_options
@click.argument("member", metavar="NODE")
@click.option("--force", is_flag=True, help="Delete the queues that only this node had.")
def forget_cluster_node(member: str, force: bool) -> None:
    """Remove a NODE that will not return from the cluster.

    Without --force it only says which queues would be lost by that, if there are any.
    """
    queues = ask("forget_cluster_node", node=member, force=force)["queues"]
    say(f"node '{member}' is forgotten, and {queues} queues with it")


@click.command("renew_cluster")
@broker_options
@output_options
def renew_cluster() -> None:
    """Restore the list of members after ZooKeeper has lost it."""
    ask("renew_cluster")
    say("this node is the controller; the others will follow it")


@click.command("rebalance")
@broker_options
@output_options
def rebalance() -> None:
    """Spread the leaders of mirrored queues over the nodes."""
    say(f"{ask('rebalance')['moved']} queues get another leader")


@click.command("let_lead")
@broker_options
@output_options
@click.argument("member", metavar="NODE")
@click.option("--force", is_flag=True, help="Lose the messages that only absent nodes have.")
def let_lead(member: str, force: bool) -> None:
    """Let NODE lead the mirrored queues whose other nodes will not return.

    Without --force it only says which queues would lose messages by that, if there are any.
    """
    queues = ask("let_lead", node=member, force=force)["queues"]
    say(f"node '{member}' leads {queues} more queues")


@click.command("take_over")
@broker_options
@output_options
@click.option("--force", is_flag=True, help="Lose what only absent nodes have.")
def take_over(force: bool) -> None:
    """Let this node go on alone when those that know more will not return.

    Without --force it only says what would be lost. It also names the queues that will refuse
    publishes while the node is alone.
    """
    result = ask("take_over", force=force)
    say(f"this node is the controller, and leads {result['queues']} more queues")
    if result.get("warning"):
        say(str(result["warning"]))


@click.command("check_if_node_is_quorum_critical")
@broker_options
@output_options
def check_if_node_is_quorum_critical() -> None:
    """Check that quorum queues can do without this node; exit code 69 and their names if not."""
    _check_copies(QUORUM)


@click.command("check_if_node_is_mirror_sync_critical")
@broker_options
@output_options
def check_if_node_is_mirror_sync_critical() -> None:
    """Check that classic mirrored queues can do without this node; exit code 69 and their names if
    not.

    Durable queues whose only copy is on this node are named, too.
    """
    _check_copies(CLASSIC)


def _check_copies(kind: str) -> None:
    if is_only_node():
        say("this is the only node")
        return
    queues, coordinator_answers = endangered(kind)
    if queues:
        why = "too few other nodes have all their messages"
        if not coordinator_answers:
            why = "ZooKeeper does not answer, so no other node can lead them"
        lines = [
            each["readable_name"] + (" has its only copy here" if each["only_copy"] else "")
            for each in queues
        ]
        fail(EXIT_UNAVAILABLE, f"{len(lines)} {kind} queues need this node: {why}", *lines)
    say(f"{kind} queues can do without this node")


CLUSTER_COMMANDS: Final = (
    check_if_node_is_mirror_sync_critical,
    check_if_node_is_quorum_critical,
    cluster_status,
    forget_cluster_node,
    let_lead,
    rebalance,
    renew_cluster,
    take_over,
)
