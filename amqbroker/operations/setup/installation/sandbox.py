"""Runs a command with the user, the variables and the restrictions of the broker's unit."""

from __future__ import annotations

import os
import pwd
import re
import subprocess
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final, final

from amqbroker.operations.setup.files import read_if_present
from amqbroker.operations.setup.installation import services
from amqbroker.operations.setup.installation.changes import Changes

_OTHER_UNIT_DIRECTORIES: Final = ("/usr/lib/systemd/system", "/run/systemd/system")
# The directives that another process can share with a running broker.
_SHARED: Final = re.compile(
    r"User|\w*Groups?|Environment\w*|WorkingDirectory|StateDirectory\w*|NoNewPrivileges|\w+Paths"
    r"|(Protect|Restrict|SystemCall|IPAddress)\w+|Private(Tmp|Devices|Users)|\w*Capabilit\w+"
    r"|TemporaryFileSystem|MemoryDenyWriteExecute"
)
# These give the broker files that only its own start creates. Ours only creates the data directory.
_PREPARATION: Final = re.compile(r"\w*Credential|ExecStartPre=(?!\+/usr/bin/install -d )")


@final
class Sandbox:
    """The unit as it is after an installation, with its drop-ins.

    `user` is None before the first installation. Without systemd, only that user applies.
    """

    def __init__(self, changes: Changes, user: pwd.struct_passwd | None) -> None:
        self.user = user
        path = changes.unit_directory / services.BROKER
        texts = [changes.writes.get(path) or read_if_present(path) or ""]
        directories = (*map(Path, _OTHER_UNIT_DIRECTORIES), path.parent)
        drop_ins = {x.name: x for each in directories for x in each.glob(f"{path.name}.d/*.conf")}
        texts += [read_if_present(drop_ins[name]) or "" for name in sorted(drop_ins)]
        found = re.findall(r"^\s*(\w+) *= *(.*)", "\n".join(texts).replace("\\\n", " "), re.M)
        shared = [f"{key}={value.strip()}" for key, value in found if _SHARED.fullmatch(key)]
        # systemd-run does not expand specifiers.
        self._properties = [each for each in shared if "%" not in each]
        # Whether a command that fails here would also fail in the unit.
        self.is_exact = self._properties == shared and not any(
            _PREPARATION.match(f"{key}={value}") for key, value in found
        )

    def problems(self, *command: str) -> list[str]:
        """Run a command. If it fails, return its output, which is then never empty."""
        user, directory = self.user, "/run" if services.has_systemd() else None
        with NamedTemporaryFile("w+", errors="replace", dir=directory) as output:
            if services.has_systemd():
                # Waiting for a oneshot service needs no D-Bus, unlike --wait and --pipe.
                properties = [*self._properties, "Type=oneshot", "StandardOutput=null"]
                properties.append(f"StandardError=append:{output.name}")
                properties += [] if user else ["User=nobody", "Group=0"]
                options = [f"--property={each}" for each in properties]
                command, user = ("systemd-run", "--quiet", "--collect", *options, *command), None
            done = subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                check=False,
                cwd="/",
                env={"PATH": services.PATH, "HOME": user.pw_dir if user else "/"},
                user=user.pw_uid if user else None,
                group=user.pw_gid if user else None,
                extra_groups=os.getgrouplist(user.pw_name, user.pw_gid) if user else None,
            )
            text = output.read() or done.stderr or f"exit status {done.returncode}"
        return [x.removeprefix("amqbroker: ") for x in text.splitlines()] if done.returncode else []
