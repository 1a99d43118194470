"""Finds the data that RabbitMQ has left in a container, and refuses to start empty beside it."""

import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from amqbroker import presence
from amqbroker.console.exits import EXIT_USAGE, fail
from amqbroker.deployment.image.container import (
    START_EMPTY,
    Container,
    has_data,
    say,
)
from amqbroker.deployment.image.sources import read_sources

_DATA_VARIABLES: Final = "RABBITMQ_(MNESIA_BASE|(MNESIA|QUORUM|STREAM)_DIR)"


def named_directories(container: Container) -> list[Path]:
    """Return the directories in which variables tell RabbitMQ to store data."""
    return [Path(entry.value) for entry in read_sources(container).find(_DATA_VARIABLES)]


def _would_use(container: Container, place: Path) -> bool:
    """Return whether RabbitMQ, in this container, would keep its data in this directory."""
    sources = read_sources(container)
    named = [Path(entry.value) for entry in sources.find(_DATA_VARIABLES)]
    if any(map(place.is_relative_to, container.bitnami_bases)) and not named:
        # Bitnami's image has a fixed node name.
        return True
    if "@" not in place.name or place in named:
        return True
    node = sources.text(sources.get("RABBITMQ_NODENAME"), "rabbit")
    node += "" if "@" in node else f"@{socket.gethostname()}"
    # The domain depends on further settings, and a `$` on the shell.
    return "$" in node or node.split(".")[0] == place.name.split(".")[0]


def _rabbitmq_nodes(container: Container) -> list[Path]:
    """Return the directories of RabbitMQ's nodes, newest first. An unreadable one counts too."""
    places = [container.mnesia_base]
    if container.replaces_rabbitmq:
        places += [
            *container.bitnami_bases,
            *container.node_volumes(),
            *named_directories(container),
        ]
    found = []
    for place in filter(os.path.isdir, places):
        if not os.access(place, os.R_OK | os.X_OK) or any(
            presence.exists(place / name) for name in ("rabbit_serial", "schema.DAT")
        ):
            found.append(place)
        else:
            found += sorted(filter(os.path.isdir, place.glob("*@*")))
    nodes = [each for each in dict.fromkeys(found) if not each.name.endswith("-plugins-expand")]
    nodes = [each for each in nodes if each not in container.vacant_node_volumes()]
    return sorted(nodes, key=_started_at, reverse=True)


def _started_at(node: Path) -> float:
    # RabbitMQ rewrites this file at every start.
    serial = node / "rabbit_serial"
    return os.path.getmtime(serial if os.path.exists(serial) else node)


def check_rabbitmq_data(container: Container, data: Path) -> None:
    """Report RabbitMQ's data. The replacement exits rather than ignore what RabbitMQ loads."""
    nodes = _rabbitmq_nodes(container)
    if not nodes:
        return
    loaded = [each for each in nodes if _would_use(container, each)]
    node = (loaded or nodes)[0]
    text = f"RabbitMQ's users, queues and messages in {node} are neither read nor changed"
    if len(nodes) > 1:
        text += f", nor are those of {len(nodes) - 1} other nodes"
    advice = "to move them, use config/migrate-volume.yaml (docs/CONTAINERS.md)"
    is_forced = container.environ.get(START_EMPTY, "").lower() in ("true", "yes", "1")
    if not container.replaces_rabbitmq:
        say(f"{text}: {advice}")
    elif has_data(data) and (is_forced or not presence.exists(Path(f"{data}.merging"))):
        with suppress(OSError):
            used_at = max(each.lstat().st_mtime for each in data.iterdir())
            if _started_at(nodes[0]) > used_at:
                say(f"warning: RabbitMQ has run since amqbroker last did. {text}: {advice}")
    elif has_data(data) or has_data(Path(f"{data}.partial")):
        fail(
            EXIT_USAGE,
            f"a migration is unfinished, and {data}* may have the only copy of some messages: "
            "run config/migrate-volume.yaml again, to finish it or to roll it back",
        )
    elif not loaded:
        say(f"warning: {text}. RabbitMQ would start empty too, under another node name: {advice}")
    elif not is_forced:
        fail(
            EXIT_USAGE,
            f"{text}: {advice}. To start without them, and with the initial password, "
            f"set {START_EMPTY}=true",
        )
