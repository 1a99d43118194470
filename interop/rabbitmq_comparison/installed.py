"""Finds the reference RabbitMQ: the conda-forge installation in .rabbitmq, or the system's."""

import os
from pathlib import Path
from typing import Final, final

#: Where `make rabbitmq-comparison` installs RabbitMQ and Erlang with micromamba.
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
    """Return the RabbitMQ that amqbroker is compared with."""
    return in_prefix(_OWN) if (_OWN / ".ready").exists() else SYSTEM


def in_prefix(prefix: Path) -> Installed:
    """Return the RabbitMQ of a conda environment."""
    return Installed(prefix / "lib/rabbitmq/sbin", f"{prefix / 'bin'}:{prefix / 'lib/erlang/bin'}")
