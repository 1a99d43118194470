"""Gives the data directory to the broker's user, and gives up root's rights."""

import os
import pwd
import stat
import sys
from contextlib import suppress
from pathlib import Path

from amqbroker import presence
from amqbroker.console.exits import EXIT_USAGE, fail
from amqbroker.deployment.image.container import (
    Container,
    become_rabbitmq,
)


def restart_as_rabbitmq(container: Container, data: Path) -> None:
    """Give the data directory to the user `rabbitmq`, and run this command again as that user."""
    user = pwd.getpwnam("rabbitmq")
    if user.pw_uid == 0:
        return
    # Some volumes and containers forbid these steps but are usable, so check_writable decides.
    # Links are not followed, because an unprivileged user may have placed them.
    top = container.rabbitmq_dir
    for volume in (top, top / "mnesia", *top.glob("*.json")):
        with suppress(OSError):
            # During a migration, RabbitMQ may be using the volume as another user.
            is_shared = volume.lstat().st_uid != 0 and any(container.mnesia_base.glob("*@*"))
            is_closed = ~volume.lstat().st_mode & (0o004 if presence.is_file(volume) else 0o005)
            if not is_shared and (is_closed or not os.access(top, os.W_OK)):
                os.lchown(volume, user.pw_uid, -1)
    with suppress(OSError):
        if data.resolve() == data.absolute():
            _take_over(data, user)
    become_rabbitmq()
    # After setuid, a process cannot read all of /proc/self until it executes a program.
    os.execv(sys.executable, sys.orig_argv)


def _take_over(data: Path, user: pwd.struct_passwd) -> None:
    # Where the broker can create its directory, a start that fails leaves none behind.
    data.parent.mkdir(parents=True, exist_ok=True)
    if (parent := data.parent.stat()).st_uid != user.pw_uid and ~parent.st_mode & stat.S_IWOTH:
        data.mkdir(0o700, exist_ok=True)
    owner = (user.pw_uid, user.pw_gid)
    # Root may lack the right to enter a directory once it has given it away.
    for _, _, files, directory in os.fwalk(data, topdown=False):
        for name in (*files, "."):
            with suppress(OSError):
                # Even a chown to the same owner can make the data look copied (store/io/origin.py).
                found = os.lstat(name, dir_fd=directory)
                if (found.st_uid, found.st_gid) != owner:
                    os.chown(name, *owner, dir_fd=directory, follow_symlinks=False)
    if data.stat().st_uid == 0 and not data.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        data.rmdir()


def check_writable(data: Path) -> None:
    existing = next(each for each in (data, *data.absolute().parents) if os.path.exists(each))
    if not os.access(existing, os.W_OK | os.X_OK):
        fail(
            EXIT_USAGE,
            f"user {os.getuid()} cannot write to the volume at {existing}: as root, run "
            f"`mkdir -p {data} && chown -R {os.getuid()} {data} && chmod a+x {data.parent}` "
            "in a container with this volume",
        )
