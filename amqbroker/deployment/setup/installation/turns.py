"""Lets the installations on a cluster's machines restart their services one at a time.

The lock is a lease in ZooKeeper. An ephemeral znode would not do, because the holder may restart
ZooKeeper. The holder keeps rewriting its name, so a version that stands still means that it has
died. The znode has no owner, and therefore outlasts a change of ZooKeeper's password.
"""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import Event, Thread
from typing import Final

import click

from amqbroker.cluster.membership.coordinator import CoordinatorError
from amqbroker.config import Cluster
from amqbroker.server.cluster.credentials import load_credentials
from amqbroker.server.cluster.zookeeper import ZooKeeper, ZooKeeperSettings, settings_of
from amqbroker.server.tls.certificates import TlsError

LEASE_S: Final = 45.0
_POLL_S: Final = 1.0


@contextmanager
def turn(cluster: Cluster, lease_s: float = LEASE_S) -> Iterator[None]:
    """Wait for the lease, and hold it. Do without if ZooKeeper is down: this may be its repair."""
    may_begin, has_ended = Event(), Event()

    def hold() -> None:
        try:
            with suppress(TlsError):
                asyncio.run(_hold(cluster, lease_s, may_begin, has_ended))
        finally:
            may_begin.set()

    thread = Thread(target=hold, daemon=True)
    thread.start()
    try:
        may_begin.wait()
        yield
    finally:
        has_ended.set()
        thread.join()


async def _hold(cluster: Cluster, lease_s: float, may_begin: Event, has_ended: Event) -> None:
    main = settings_of(cluster, load_credentials(cluster))
    lease = ZooKeeper(ZooKeeperSettings(main.hosts, f"{main.path}:install", tls=main.tls))
    own, seen, printed = cluster.node.encode(), 0, b""
    changed_at, is_last = time.monotonic(), False
    await lease.open()
    while not is_last:
        is_last, has_expired = has_ended.is_set(), time.monotonic() - changed_at > lease_s
        try:
            found = await lease.read()
            holder, version = (found.data or b"", found.version) if found else (b"", 0)
            if version != seen:
                seen, changed_at, has_expired = version, time.monotonic(), False
            if holder in (b"", own) or has_expired:
                if await lease.write(b"" if is_last else own, version + 1):
                    may_begin.set()
            elif holder != printed:
                click.echo(f"Waiting: {holder.decode(errors='replace')} is being installed")
                printed = holder
        except CoordinatorError as error:
            if has_expired and not may_begin.is_set():
                click.echo(f"warning: cannot take turns with other machines: {error}", err=True)
                may_begin.set()
        await asyncio.to_thread(has_ended.wait, _POLL_S)
    await lease.close()
