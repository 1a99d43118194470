"""`status`, `backup`, `ping` and `environment`: how a broker that runs is, and a copy of its data.

They are commands of `amqbroker ctl`; the first two are there without `ctl` as well.
"""

from __future__ import annotations

import json
from pathlib import Path

import click

from amqbroker.cli.client import Answer, BrokerCommand, ask, ask_long, broker_options
from amqbroker.cli.common import shown_count, shown_size
from amqbroker.cli.health import ask_healthy
from amqbroker.cli.output import output_options, say, show_rows, wants_json


@click.command(cls=BrokerCommand)
@broker_options
@output_options
def status() -> None:
    """Show connections, queues, messages and memory of the running broker."""
    cluster = ask("cluster_status")
    answer = {
        **ask("status"),
        "state": cluster["state"],
        "coordinator_answers": cluster["coordinator_answers"],
    }
    if wants_json():
        click.echo(json.dumps(answer))
        return
    for label, text in status_rows(answer):
        click.echo(f"{label:<14} {text}")


@click.command(cls=BrokerCommand)
@broker_options
@output_options
@click.argument("destination")
def backup(destination: str) -> None:
    """Write a consistent copy of the running broker's data folder to the new folder DESTINATION.

    The broker serves on meanwhile. All that it confirmed before is in the copy. On the same file
    system most files are hard links, so that it takes a moment and hardly any room. To restore,
    start a broker on the copy: amqbroker --data-dir DESTINATION.
    """
    absolute = Path(destination).absolute()
    answer = ask_long("backup", cancel_by="cancel-backup", destination=str(absolute))
    if wants_json():
        click.echo(json.dumps(answer))
        return
    files = shown_count(_number(answer, "files"), "file")
    size = shown_size(_number(answer, "bytes"))
    links = shown_count(_number(answer, "linked"), "hard link")
    click.echo(f"{absolute}: {files} ({links}), {size}, in {answer.get('seconds')} s")


@click.command()
@broker_options
@output_options
def ping() -> None:
    """Check that the broker answers and needs no restart; exit code 69 if not."""
    answer = ask_healthy("ping")
    say(f"amqbroker {answer.get('version')} answers")


@click.command()
@broker_options
@output_options
def environment() -> None:
    """Show the broker's current configuration, without passwords."""
    answer = ask("environment")
    if wants_json():
        click.echo(json.dumps(answer, ensure_ascii=False, indent=1))
        return
    show_rows(["setting", "value"], settings_rows(answer))


@click.command("reload")
@broker_options
@output_options
def reload_() -> None:
    """Read the configuration file and the certificates again, as SIGHUP does.

    With a mistake in the file nothing changes, and the exit code is 65. What needs a restart is
    named.
    """
    answer = ask("reload")
    if wants_json():
        click.echo(json.dumps(answer))
        return
    changed, restart = answer.get("changed"), answer.get("needs_restart")
    names = ", ".join(changed) if isinstance(changed, list) else ""
    say(f"reloaded: {names or 'nothing has changed'}")
    if isinstance(restart, list) and restart:
        click.echo(f"amqbroker: needs a restart: {', '.join(restart)}", err=True)


@click.command("set_log_level")
@broker_options
@output_options
@click.argument("level")
def set_log_level(level: str) -> None:
    """Set the log level to debug, info, warning or error, until the next start or reload."""
    ask("set_log_level", level=level)
    say(f"the log has {level} and what is worse")


def settings_rows(table: Answer, path: str = "") -> list[list[object]]:
    """Settings by their paths: `limits.frame_max`."""
    found: list[list[object]] = []
    for name, value in table.items():
        if isinstance(value, dict) and value and not path:
            found += settings_rows(value, f"{name}.")
        else:
            found.append([path + name, value])
    return found


def status_rows(answer: Answer) -> list[tuple[str, str]]:
    """The status for people."""
    resident = answer.get("memory_resident_bytes")
    memory = f"{shown_size(_number(answer, 'memory_accounted_bytes'))} accounted for"
    parts = answer.get("memory")
    if isinstance(parts, dict):
        memory += f" ({shown_size(_number(parts, 'messages'))} for messages)"
    if isinstance(resident, int):
        memory += f", {shown_size(resident)} resident"
    rows = [
        ("version", f"amqbroker {answer.get('version')}, process {answer.get('pid')}"),
        ("data folder", str(answer.get("data_dir"))),
        ("uptime", shown_duration(_number(answer, "uptime_s"))),
        ("listeners", _listeners(answer.get("listeners"))),
        ("connections", f"{_number(answer, 'connections'):,}"),
        ("queues", f"{_number(answer, 'queues'):,}"),
        ("messages", _messages(answer)),
        ("memory", memory),
    ]
    if answer.get("fault"):
        rows.append(("fault", str(answer["fault"])))
    if answer.get("alarm"):
        rows.append(("alarm", f"{answer['alarm']}: publishers are blocked"))
    if answer.get("alarm_advice"):
        rows.append(("advice", str(answer["alarm_advice"])))
    if answer.get("state", "ready") != "ready":
        rows.append(("state", str(answer["state"])))
    if not answer.get("coordinator_answers", True):
        rows.append(("ZooKeeper", "does not answer: no other node can lead queues of this one"))
    if answer.get("backup_running"):
        rows.append(("backup", "under way"))
    return rows


def _messages(answer: Answer) -> str:
    """The number of messages, and how many are in each state."""
    ready, unacked, blocked, delayed, dying = (
        _number(answer, f"messages_{name}")
        for name in ("ready", "unacked", "blocked", "delayed", "dead_lettering")
    )
    text = f"{ready + unacked + delayed:,}: {ready:,} ready"
    text += f" ({blocked:,} of them blocked)" if blocked else ""
    text += f", {unacked:,} unacked"
    text += f", {delayed:,} delayed" if delayed else ""
    return text + (f"; {dying:,} more being dead-lettered" if dying else "")


def _listeners(found: object) -> str:
    """Addresses for people."""
    shown = []
    for each in found if isinstance(found, list) else []:
        host = f"[{each['host']}]" if ":" in each["host"] else each["host"]
        shown.append(f"{host}:{each['port']} ({each['protocol']})")
    return ", ".join(shown)


def shown_duration(seconds: int) -> str:
    """`2 d 3 h`, `3 h 4 min`, `4 min 5 s`, `5 s`."""
    minutes, seconds = divmod(seconds, 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    parts = [(days, "d"), (hours, "h"), (minutes, "min"), (seconds, "s")]
    while len(parts) > 1 and parts[0][0] == 0:
        del parts[0]
    return " ".join(f"{amount} {unit}" for amount, unit in parts[:2])


def _number(answer: Answer, name: str) -> int:
    value = answer.get(name)
    return int(value) if isinstance(value, int | float) else 0
