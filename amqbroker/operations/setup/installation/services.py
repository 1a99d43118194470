"""The systemd units of a node, and the commands that control them."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

from amqbroker.operations.setup.files import SetupError
from amqbroker.operations.setup.generation.node_files import BROKER_CONFIG, ZOOKEEPER_CONFIG, Layout
from amqbroker.operations.setup.zookeeper.server import VARIABLES
from amqbroker.server.installation import USER as USER
from amqbroker.server.installation import claim_command

# The value that systemd gives its services.
PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
BROKER: Final = "amqbroker.service"
ZOOKEEPER: Final = "amqbroker-zookeeper.service"
UNIT_DIRECTORY: Final = Path("/etc/systemd/system")
BACKUP_DIRECTORY: Final = Path("/srv/backup")

_UNIT: Final = """\
[Unit]
Description={description}
After=network-online.target{after}
Wants=network-online.target
RequiresMountsFor={data}
StartLimitIntervalSec=0

[Service]
User={user}
ExecStart={command}
{settings}
Restart=on-failure
RestartSec=2
TimeoutStopSec=60
LimitNOFILE=65536
ProtectSystem=strict
ProtectHome=yes
PrivateTmp=yes
NoNewPrivileges=yes

[Install]
WantedBy=multi-user.target
"""


def command_line(unit: str, layout: Layout) -> str:
    program = f"{_plain(sys.executable)} -P -m amqbroker"
    if unit == ZOOKEEPER:
        return f"{program} zookeeper {layout.config / ZOOKEEPER_CONFIG}"
    return f"{program} --config {layout.config / BROKER_CONFIG}"


def unit_text(unit: str, layout: Layout, *, claims_disk: bool = False) -> str:
    if unit == ZOOKEEPER:
        description, after = "ZooKeeper for amqbroker", ""
        values = {name: os.environ.get(name) for name in VARIABLES}
        settings = [
            *(f"Environment={name}={_plain(value)}" for name, value in values.items() if value),
            "# Java exits with this status after SIGTERM.",
            "SuccessExitStatus=143",
            f"ReadWritePaths={layout.zookeeper_data}",
        ]
    else:
        # At a shutdown, the broker hands over its queues before ZooKeeper stops.
        description, after = "amqbroker, an AMQP 0-9-1 broker", f" {ZOOKEEPER}"
        settings = [
            "ExecReload=/bin/kill -HUP $MAINPID",
            "Type=notify",
            "TimeoutStartSec=300",
            "# A restart cannot fix an invalid configuration.",
            "RestartPreventExitStatus=2",
            f"ReadWritePaths={_plain(str(layout.data))} -{BACKUP_DIRECTORY}",
        ]
        if claims_disk:
            settings.append(f"ExecStartPre=+/usr/bin/{claim_command(layout.data)}")
    return _UNIT.format(
        description=description,
        after=after,
        data=layout.zookeeper_data if unit == ZOOKEEPER else layout.data,
        user=USER,
        command=command_line(unit, layout),
        settings="\n".join([*settings, f"SyslogIdentifier={unit.removesuffix('.service')}"]),
    )


def has_systemd() -> bool:
    """Return whether systemd manages this machine. See sd_booted(3)."""
    return Path("/run/systemd/system").is_dir()


def is_running(unit: str) -> bool:
    """Return whether a unit has a process, or is about to get its first."""
    lines = run("systemctl", "show", "--property=SubState,Job", unit).splitlines()
    state = dict(line.split("=", 1) for line in lines)
    if state["SubState"] == "dead":
        return bool(state.get("Job"))
    return state["SubState"] not in ("failed", "auto-restart")


def run(*command: str) -> str:
    # `su` without a dash leaves useradd's directory out of the PATH.
    environment = os.environ | {"PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin"}
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    if done.returncode:
        raise SetupError(f"`{' '.join(command)}` failed: {done.stderr.strip()}")
    return done.stdout


def _plain(path: str) -> str:
    """Return a path, if neither systemd nor a shell would give its characters a meaning."""
    if not re.fullmatch(r"/[\w./@+-]*", path):
        raise SetupError(
            f"{path!r} cannot be used in a systemd unit: choose an absolute path without spaces "
            "or special characters"
        )
    return path
