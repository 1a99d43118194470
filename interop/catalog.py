"""The clients of the suite, loaded from their `client.yaml` files.

    name: pika blocking                    the name shown in the results table
    command: ["{python}", run.py]          the program; --uri and --prefix are appended
    needs: '{python} -c "import pika"'     shell command that succeeds if the client is installed
    build: [make]                          optional build command
    install: pip install pika              hint shown if the client is missing
    timeout_s: 60                          time after which the program is stopped
    checks: [connect, ...]                 only for clients with their own checks

`{python}` expands to the running interpreter, and `{dir}` to the client's directory, in which all
commands run. A file may contain several YAML documents, one per client.
"""

import shlex
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import yaml

from interop.checklist import CHECKS

SUITE: Final = Path(__file__).resolve().parent

_DEFAULT_TIMEOUT_S: Final = 60.0
_KEYS: Final = {"name", "command", "needs", "build", "install", "timeout_s", "checks"}


@dataclass(frozen=True, slots=True)
class Client:
    """A catalogue entry with its placeholders expanded."""

    name: str
    folder: Path
    command: tuple[str, ...]
    needs: str
    build: tuple[str, ...]
    install: str
    timeout_s: float
    checks: tuple[str, ...]

    @property
    def has_own_checks(self) -> bool:
        """Whether the client runs its own checks instead of the standard checklist."""
        return self.checks != tuple(CHECKS)


def load(suite: Path = SUITE) -> list[Client]:
    """Return all clients below `suite`: Python clients first, then by directory name."""
    files = sorted(
        suite.glob("clients/*/client.yaml"), key=lambda f: (f.parent.name != "python", f)
    )
    files += sorted(suite.glob("*/client.yaml"))
    clients = [
        _client(document, file)
        for file in files
        for document in yaml.safe_load_all(file.read_text(encoding="utf-8"))
        if document is not None
    ]
    names = [client.name for client in clients]
    for name in names:
        if names.count(name) > 1:
            raise ValueError(f"two clients are called {name!r}")
    return clients


def _client(document: Any, file: Path) -> Client:
    if not isinstance(document, dict) or not {"name", "command"} <= document.keys():
        raise ValueError(f"{file}: a client has at least a name and a command")
    if unknown := document.keys() - _KEYS:
        raise ValueError(f"{file}: unknown keys {', '.join(sorted(unknown))}")
    folder = file.parent

    def words(key: str) -> tuple[str, ...]:
        value = document.get(key) or []
        if isinstance(value, str):
            value = shlex.split(value)
        return tuple(
            str(word).replace("{python}", sys.executable).replace("{dir}", str(folder))
            for word in value
        )

    return Client(
        name=str(document["name"]),
        folder=folder,
        command=words("command"),
        needs=str(document.get("needs") or "true")
        .replace("{python}", shlex.quote(sys.executable))
        .replace("{dir}", shlex.quote(str(folder))),
        build=words("build"),
        install=str(document.get("install") or "see its folder"),
        timeout_s=float(document.get("timeout_s", _DEFAULT_TIMEOUT_S)),
        checks=tuple(document.get("checks") or CHECKS),
    )
