"""Finds the reference RabbitMQ: the conda-forge installation in .rabbitmq, or the system's."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, final

#: Where `make interop SUITE=beside` installs RabbitMQ and Erlang with micromamba.
_OWN: Final = Path(__file__).parents[2] / ".rabbitmq"


@final
class Installed:
    """A RabbitMQ on this machine."""

    def __init__(self, scripts: Path, programs: str = "") -> None:
        """`scripts` has rabbitmq-server and its tools, `programs` its Erlang unless that is on the
        PATH."""
        self.scripts = scripts
        self.path = os.pathsep.join(filter(None, [programs, os.environ["PATH"]]))


#: Debian's package, or that of RabbitMQ's makers.
SYSTEM: Final = Installed(Path("/usr/lib/rabbitmq/bin"))


def reference() -> Installed:
    """The one whose behaviour counts."""
    if not (_OWN / ".ready").exists():
        return SYSTEM
    return Installed(_OWN / "lib/rabbitmq/sbin", f"{_OWN / 'bin'}:{_OWN / 'lib/erlang/bin'}")
