"""Wrapper scripts that stand in for RabbitMQ's command-line tools."""

import sys
from pathlib import Path
from typing import Final

TOOLS: Final = (
    "rabbitmqctl",
    "rabbitmq-diagnostics",
    "rabbitmq-plugins",
    "rabbitmq-queues",
    "rabbitmq-upgrade",
)


def write_scripts(folder: Path, data: Path) -> None:
    """Write them into a new folder, for the broker on this data folder."""
    folder.mkdir()
    script = f'#!/bin/sh\nexec {sys.executable} -m amqbroker rabbitmqctl --data-dir {data} "$@"\n'
    for tool in TOOLS:
        file = folder / tool
        file.write_text(script)
        file.chmod(0o755)
