"""The files, volumes and variables of a container, and the data directory that they select."""

import os
import pwd
import re
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Final, final

import click

from amqbroker.console.exits import EXIT_USAGE, fail
from amqbroker.console.output import printable

DATA_DIR: Final = "AMQBROKER_DATA_DIR"
DEFAULT_DATA_DIR: Final = "AMQBROKER_DEFAULT_DATA_DIR"
# The variables that override a refusal of the replacement image.
ACCEPT: Final = "AMQBROKER_ACCEPT"
START_EMPTY: Final = "AMQBROKER_START_EMPTY"
# Docker and Podman give a volume without a name 64 hexadecimal digits instead.
_ANONYMOUS_VOLUME: Final = re.compile(r"/[0-9a-f]{64}/_data$")


def say(text: str) -> None:
    """Print a note in the container's log."""
    click.echo(f"amqbroker: {printable(text)}", err=True)


def become_rabbitmq() -> None:
    """Give up root's rights for those of the user `rabbitmq`, or exit."""
    user = pwd.getpwnam("rabbitmq")
    try:
        os.initgroups(user.pw_name, user.pw_gid)
        os.setgid(user.pw_gid)
        os.setuid(user.pw_uid)
    except OSError as error:
        fail(EXIT_USAGE, f"cannot give up root's rights: {error.strerror}: set `user: rabbitmq`")


def has_data(directory: Path) -> bool:
    """Return whether a broker has stored data in a directory that this user can read."""
    try:
        names = os.listdir(directory)
    except OSError:
        return False
    return any(name == "definitions" or name.startswith(("journal-", "journal.")) for name in names)


@final
class Container:
    """A container whose file system starts at `root`."""

    def __init__(self, root: Path, environ: dict[str, str]) -> None:
        self.root = root
        self.environ = environ
        self.replaces_rabbitmq = os.path.exists(root / "opt/amqbroker/replaces-rabbitmq")
        self.etc = root / "etc/rabbitmq"
        self.own_dir = root / "var/lib/amqbroker"
        self.rabbitmq_dir = root / "var/lib/rabbitmq"
        self.bitnami_dir = root / "bitnami/rabbitmq"
        # Where Bitnami's image, its chart and its earlier image keep the directories of nodes.
        self.bitnami_bases = [
            self.bitnami_dir / "mnesia",
            root / "opt/bitnami/rabbitmq/.rabbitmq/mnesia",
            root / "opt/bitnami/rabbitmq/var/lib/rabbitmq/mnesia",
        ]
        self.mnesia_base = self.path("RABBITMQ_MNESIA_BASE", self.rabbitmq_dir / "mnesia")
        self.plugins_file = self.path("RABBITMQ_ENABLED_PLUGINS_FILE", self.etc / "enabled_plugins")

    def path(self, variable: str, default: Path) -> Path:
        """Return the path that a variable names."""
        return Path(os.path.expanduser(self.environ.get(variable) or default))

    def accepted_keys(self) -> list[str]:
        """Return the settings whose refusal the user has overridden."""
        return self.environ.get(ACCEPT, "").replace(",", " ").split()

    def mounts(self) -> dict[Path, str]:
        """Return the mount points, each with its source's path in the file system that holds it."""
        with suppress(OSError):
            lines = (self.root / "proc/self/mountinfo").read_bytes().splitlines()
            rows = [os.fsdecode(line).split() for line in lines]
            return {Path(row[4]): row[3] for row in rows}
        return {}

    def node_volumes(self) -> list[Path]:
        """Return the mount points of volumes for the directory of one node of RabbitMQ."""
        bases = (self.mnesia_base, *self.bitnami_bases)
        return [each for each in self.mounts() if each.parent in bases and not os.path.isfile(each)]

    def vacant_node_volumes(self) -> list[Path]:
        """Return those that RabbitMQ has not used. It deletes foreign files from its own."""
        found = []
        for volume in self.node_volumes():
            with suppress(OSError):
                if all(
                    re.fullmatch(r"amqbroker.*|lost\+found|\..*", x) for x in os.listdir(volume)
                ):
                    found.append(volume)
        return found

    def _rabbitmq_places(self) -> list[Path]:
        """Return the paths at which the official image and Bitnami's expect a data volume."""
        bitnami = [each for base in self.bitnami_bases for each in (base, base.parent)]
        bitnami += [self.bitnami_dir.parent, self.bitnami_dir / "data"]
        official = [self.rabbitmq_dir / "mnesia", self.rabbitmq_dir]
        return [*self.vacant_node_volumes(), *bitnami, *official]

    def data_places(self) -> list[Path]:
        """Return the directories in which any of the images would keep its data."""
        return [self.own_dir, *self.node_volumes(), self.mnesia_base, *self._rabbitmq_places()]

    def volume_of(self, path: Path) -> Path | None:
        """Return the mount point of the volume that holds a path, if any."""
        mounts = self.mounts()
        return next((x for x in (path, *path.parents) if x in mounts and x != self.root), None)

    def lasting_volumes(self, paths: list[Path]) -> list[Path]:
        """Return the volumes of these paths that `compose down` and `up` keep."""
        mounts = self.mounts()
        volumes = filter(None, dict.fromkeys(map(self.volume_of, paths)))
        return [each for each in volumes if not _ANONYMOUS_VOLUME.search(mounts[each])]

    def data_dir(self) -> Path:
        """Return the directory that a variable names, that has data, or that is on a volume."""
        chosen = self.path(DATA_DIR, self.path(DEFAULT_DATA_DIR, self.own_dir))
        if chosen != self.own_dir or has_data(chosen):
            return chosen
        mounts, places = self.mounts(), self._rabbitmq_places()
        volumes = [each for each in places if each in mounts]
        if self.replaces_rabbitmq and self.mnesia_base not in places[-2:]:
            volumes.insert(0, self.mnesia_base)
        for place in volumes + places:
            # A directory that this user cannot read may have data.
            data = place / "amqbroker"
            if has_data(data) or (os.path.isdir(data) and not os.access(data, os.R_OK)):
                return data
        # Each image has an anonymous volume at its usual path, so one at the other path is meant.
        if self.replaces_rabbitmq:
            volumes = [] if self.own_dir in mounts else [*volumes, self.rabbitmq_dir]
        return volumes[0] / "amqbroker" if volumes else self.own_dir

    def link(self) -> Path:
        """Return the link that leads other commands to the running broker's data directory.

        /dev/shm is writable under a read-only root, but containers can share it, so the name
        includes the mount namespace. Each default data directory has its own link.
        """
        namespace = 0
        with suppress(OSError):
            namespace = os.stat("/proc/self/ns/mnt").st_ino
        default = zlib.crc32(os.fsencode(self.path(DEFAULT_DATA_DIR, self.own_dir)))
        return self.root / f"dev/shm/amqbroker-{namespace}-{default}"

    def running_data_dir(self) -> Path:
        """Return the data directory for a command other than `serve`."""
        if not self.environ.get(DATA_DIR):
            with suppress(OSError):
                return self.link().readlink()
        return self.data_dir()
