"""Tries a bundle's settings on this machine, before any of its files is replaced."""

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from amqbroker import presence
from amqbroker.deployment.setup.files import read_if_present, write_file
from amqbroker.deployment.setup.generation.node_files import BROKER_CONFIG
from amqbroker.deployment.setup.installation import services
from amqbroker.deployment.setup.installation.changes import Changes
from amqbroker.deployment.setup.installation.sandbox import Sandbox
from amqbroker.server.installation import is_empty


def config_problems(changes: Changes, sandbox: Sandbox) -> list[str]:
    """Run `check-config` on copies of the new files."""
    directory, group = changes.layout.config, sandbox.user.pw_gid if sandbox.user else -1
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
        if presence.exists(Path(name, "operators")):
            text = text.replace(str(directory / "operators"), f"{name}/operators")
        write_file(Path(name, BROKER_CONFIG), text, 0o640, group)
        lines = sandbox.problems(*services.PROGRAM, "check-config", f"{name}/{BROKER_CONFIG}")
    return [line.replace(name, str(directory)) for line in lines]


def access_problems(changes: Changes, sandbox: Sandbox) -> Iterator[str]:
    """Check that the unit may use the data directory and the ports."""
    data, config = changes.layout.data.resolve(), changes.config
    # An empty directory is created or handed over later.
    parent = next(each for each in data.parents if presence.exists(each))
    if sandbox.problems(
        "/usr/bin/test", *(("-x", str(parent)) if is_empty(data) else ("-w", str(data)))
    ):
        yield f"the broker cannot write to {data}: choose another, or let its unit write there"
    listeners = [*config.listeners, *config.tls_listeners, *config.control.listeners]
    listeners += [*config.management.listeners, *config.management.tls_listeners]
    listeners += [*config.management.metrics_listeners, config.cluster.bind]
    for port in sorted({each.port for each in listeners if 0 < each.port < 1024}):
        bind = f"import socket; socket.socket().bind(('127.0.0.1', {port}))"
        if "PermissionError" in "".join(sandbox.problems(sys.executable, "-c", bind)):
            yield (
                f"only a privileged process may listen on port {port}: choose one above 1023, or "
                "give the unit AmbientCapabilities=CAP_NET_BIND_SERVICE"
            )
