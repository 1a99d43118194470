"""The systemd units of a node, and the commands that control them."""

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

from amqbroker import presence
from amqbroker.deployment.setup.files import SetupError, read_if_present
from amqbroker.deployment.setup.generation.node_files import BROKER_CONFIG, ZOOKEEPER_CONFIG, Layout
from amqbroker.deployment.setup.zookeeper.server import VARIABLES
from amqbroker.server.installation import USER as USER
from amqbroker.server.installation import claim_command

# The value that systemd gives its services.
PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
PROGRAM: Final = (sys.executable, "-P", "-m", "amqbroker")
BROKER: Final = "amqbroker.service"
ZOOKEEPER: Final = "amqbroker-zookeeper.service"
UNIT_DIRECTORY: Final = Path("/etc/systemd/system")
RUNTIME_UNITS: Final = Path("/run/systemd/system")
BACKUP_DIRECTORY: Final = Path("/srv/backup")

_UNIT: Final = """\
[Unit]
Description={description}
After=network-online.target{after}
Wants=network-online.target
RequiresMountsFor={data}
{dependencies}StartLimitIntervalSec=0

[Service]
User={user}
ExecStart={command}
{settings}
Restart=on-failure
RestartSec=2
TimeoutStopSec=60
LimitNOFILE=65536
{protection}
NoNewPrivileges=yes

[Install]
WantedBy=multi-user.target
"""
_BOOT_WITHOUT_WAITING: Final = """\
# The boot does not wait for the broker, which may itself wait for other machines.
DefaultDependencies=no
After=basic.target
Conflicts=shutdown.target
Before=shutdown.target
"""
# The directories that ProtectSystem=full and ProtectHome=read-only protect.
_READ_ONLY: Final = ("/usr", "/etc", "/boot", "/efi", "/home")
_CONFINEMENT: Final = re.compile(r"^\s*(ProtectSystem *= *strict|ReadOnly)", re.M)


def command_line(unit: str, layout: Layout) -> str:
    program = " ".join([_plain(PROGRAM[0]), *PROGRAM[1:]])
    if unit == ZOOKEEPER:
        return f"{program} zookeeper {layout.config / ZOOKEEPER_CONFIG}"
    return f"{program} --config {layout.config / BROKER_CONFIG}"


def unit_text(unit: str, layout: Layout, claims_disk: bool = False, own_lines: str = "") -> str:
    if unit == ZOOKEEPER:
        description, after = "ZooKeeper for amqbroker", ""
        protection = "ProtectSystem=strict\nProtectHome=yes\nPrivateTmp=yes"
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
        # Each writable path of `strict` is a mount, and a backup cannot hard-link across mounts.
        protection = "ProtectSystem=full\nProtectHome=yes"
        settings = [
            f"ExecReload={' '.join(PROGRAM)} ctl --config {layout.config / BROKER_CONFIG} reload",
            "Type=notify",
            "TimeoutStartSec=infinity",
            "# A restart cannot fix an invalid configuration.",
            "RestartPreventExitStatus=2",
        ]
        data = Path(os.path.realpath(_plain(str(layout.data))))
        if any(map(data.is_relative_to, _READ_ONLY)) or _CONFINEMENT.search(own_lines):
            settings.append(f"ReadWritePaths=-{layout.data} -{BACKUP_DIRECTORY}")
        if claims_disk:
            settings.append(f"ExecStartPre=+/usr/bin/{claim_command(layout.data)}")
    return _UNIT.format(
        description=description,
        after=after,
        data=layout.zookeeper_data if unit == ZOOKEEPER else layout.data,
        dependencies="" if unit == ZOOKEEPER else _BOOT_WITHOUT_WAITING,
        user=USER,
        command=command_line(unit, layout),
        settings="\n".join([*settings, f"SyslogIdentifier={unit.removesuffix('.service')}"]),
        protection=protection,
    )


def read_drop_ins(unit: Path) -> str:
    directories = (Path("/usr/lib/systemd/system"), RUNTIME_UNITS, unit.parent)
    folders = (each / f"{name}.d" for name in ("service", unit.name) for each in directories)
    files = {path.name: path for each in folders for path in each.glob("*.conf")}
    return "".join(f"\n{read_if_present(files[name]) or ''}" for name in sorted(files))


def has_systemd() -> bool:
    """Return whether systemd manages this machine. See sd_booted(3)."""
    return presence.is_dir(RUNTIME_UNITS)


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
