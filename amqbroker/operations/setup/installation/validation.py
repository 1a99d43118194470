"""Tries a bundle's settings on this machine, before any of its files is replaced."""

from __future__ import annotations

import os
import pwd
import re
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from amqbroker.operations.setup.files import read_if_present, write_file
from amqbroker.operations.setup.generation.node_files import BROKER_CONFIG
from amqbroker.operations.setup.installation import services
from amqbroker.operations.setup.installation.changes import Changes


def config_problems(changes: Changes, user: pwd.struct_passwd | None) -> list[str]:
    """Run `check-config` on copies of the new files, as the broker's user if it exists."""
    directory, group = changes.layout.config, user.pw_gid if user else -1
    config = directory / BROKER_CONFIG
    # The copies include keys, so they stay in memory where possible.
    with TemporaryDirectory(dir="/run" if os.access("/run", os.W_OK) else None) as name:
        os.chown(name, -1, group)
        os.chmod(name, 0o750)
        text = changes.writes.get(config) or read_if_present(config) or ""
        for path, content in changes.writes.items():
            if path.is_relative_to(directory):
                copy = name / path.relative_to(directory)
                write_file(copy, content, 0o640, group)
                text = re.sub(rf"{re.escape(str(path))}(?![\w./-])", str(copy), text)
        if Path(name, "operators").exists():
            text = text.replace(str(directory / "operators"), f"{name}/operators")
        write_file(Path(name, BROKER_CONFIG), text, 0o640, group)
        done = subprocess.run(
            [sys.executable, "-P", "-m", "amqbroker", "check-config", f"{name}/{BROKER_CONFIG}"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            cwd="/",
            env={"PATH": services.PATH, "HOME": user.pw_dir if user else "/"},
            user=user.pw_uid if user else None,
            group=user.pw_gid if user else None,
            extra_groups=os.getgrouplist(user.pw_name, group) if user else None,
        )
    lines = done.stderr.replace(name, str(directory)).splitlines() if done.returncode else []
    return [line.removeprefix("amqbroker: ") for line in lines]


def has_own_environment(unit: Path) -> bool:
    """Return whether a unit gives the broker variables, files or rights that the check lacks."""
    paths = [unit, *unit.parent.glob(f"{unit.name}.d/*.conf")]
    # The unit's own ExecStartPre only creates the data directory.
    preparation = r"ExecStartPre=(?!\+/usr/bin/install -d )"
    pattern = rf"^\s*(Environment|\w*Credential|\w*Group|Bind\w*Paths|WorkingDir|{preparation})"
    return any(re.search(pattern, read_if_present(path) or "", re.M) for path in paths)
