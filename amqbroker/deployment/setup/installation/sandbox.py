"""Runs a command with the user, the variables and the restrictions of the broker's unit."""

import json
import os
import pwd
import re
import subprocess
from functools import partial
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final, final

from amqbroker.deployment.setup.files import SetupError, read_if_present
from amqbroker.deployment.setup.installation import services
from amqbroker.deployment.setup.installation.changes import Changes
from amqbroker.deployment.setup.installation.services import RUNTIME_UNITS
from amqbroker.server.installation import is_empty

# The directives that another process can share with a running broker.
_SHARED: Final = re.compile(
    r"User|\w*Groups?|Environment\w*|WorkingDirectory|StateDirectory\w*|NoNewPrivileges"
    r"|(Protect|Restrict|SystemCall|IPAddress)\w+|Private(Tmp|Devices|Users)|\w*Capabilit\w+"
    r"|\w+(Paths|Directories)|TemporaryFileSystem|MemoryDenyWriteExecute"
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
        text = changes.writes.get(changes.unit) or read_if_present(changes.unit) or ""
        text = re.sub("%[pN]", "amqbroker", text + changes.drop_ins).replace("%n", services.BROKER)
        found = re.findall(r"^\s*(\w+) *= *(.*)", text.replace("\\\n", " "), re.M)
        self._lines = [f"{key}={value}" for key, value in found if _SHARED.fullmatch(key)]
        if is_empty(changes.layout.data):
            # These name directories that the installation has yet to create.
            self._lines = [x for x in self._lines if not x.startswith(("ReadWrite", "StateDir"))]
        # Whether a command that fails here would also fail in the unit.
        self.is_exact = not any(_PREPARATION.match(f"{key}={value}") for key, value in found)

    def problems(self, *command: str) -> list[str]:
        """Run a command. If it fails, return its output, which is then never empty."""
        run = self._run_as_unit if services.has_systemd() else self._run_as_user
        return [line.removeprefix("amqbroker: ") for line in run(command).splitlines()]

    def _run_as_unit(self, command: tuple[str, ...]) -> str:
        """Use a unit file, because systemd-run refuses lines that are valid or harmless there."""
        create = partial(NamedTemporaryFile, "w+", prefix="amqbroker_", errors="replace")
        with create(dir="/run") as output, create(suffix=".service", dir=RUNTIME_UNITS) as unit:
            lines = ["[Unit]", "CollectMode=inactive-or-failed", "[Service]", "Type=oneshot"]
            lines += [*self._lines, *([] if self.user else ["User=nobody", "Group=0"])]
            lines += ["StandardOutput=null", f"StandardError=append:{output.name}"]
            lines.append(f"ExecStart={' '.join(map(json.dumps, command))}")
            Path(unit.name).write_text("\n".join([*lines, ""]))
            os.chmod(unit.name, 0o644)
            try:
                services.run("systemctl", "start", name := Path(unit.name).name)
            except SetupError as error:
                return output.read() or str(error)
            except KeyboardInterrupt:
                services.run("systemctl", "stop", name)
                raise
        return ""

    def _run_as_user(self, command: tuple[str, ...]) -> str:
        user = self.user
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
        return (done.stderr or f"exit status {done.returncode}") if done.returncode else ""
