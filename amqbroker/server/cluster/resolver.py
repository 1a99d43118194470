"""Resolves the host names of peers, ZooKeeper and the HTTP back end in the background.

A caller gets a name's last good addresses at once, and starts a lookup for the next caller. Only
the first use of a name waits, and its lookup continues if the caller gives up.
"""

import asyncio
import socket
from _thread import start_new_thread
from collections.abc import Callable, Collection
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, final

# The minimum time between the end of a name's lookup and the start of the next.
REFRESH_S: Final = 0.25


def split_host(address: str) -> tuple[str, int]:
    """Split `host:port` or `[host]:port`. Raises ValueError."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def _ask_system(host: str) -> list[str]:
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(str(entry[4][0]) for entry in found))


@final
class _Name:
    """The state of one host name. An IP address is a name that is never looked up."""

    def __init__(self, host: str) -> None:
        self.addresses: list[str] = []
        self.error = "the name server has not answered yet"
        self.lookup: asyncio.Future[None] | None = None
        self.refresh_at = 0.0
        with suppress(ValueError):
            ip_address(host)
            self.addresses, self.error, self.refresh_at = [host], "", float("inf")

    def finish_lookup(self, addresses: list[str], error: str) -> None:
        lookup, self.lookup = self.lookup, None
        assert lookup is not None
        self.addresses, self.error = addresses or self.addresses, error
        self.refresh_at = lookup.get_loop().time() + REFRESH_S
        lookup.set_result(None)


@final
class Resolver:
    """A node's cache of addresses. `look_up` may block, and raises OSError or ValueError."""

    def __init__(self, look_up: Callable[[str], list[str]] = _ask_system) -> None:
        self._look_up = look_up
        self._names: dict[str, _Name] = {}

    async def resolve(self, hosts: Collection[str], timeout_s: float) -> list[tuple[str, str]]:
        """Return the known (host, address) pairs. Wait, up to the timeout, only for the first."""
        names = {host: self._refresh(host) for host in hosts}
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not any(name.addresses for name in names.values()):
                    lookups = [name.lookup for name in names.values() if name.lookup is not None]
                    if not lookups:
                        break
                    await asyncio.wait(lookups, return_when=asyncio.FIRST_COMPLETED)
        return [(host, address) for host, name in names.items() for address in name.addresses]

    async def resolve_again(self, host: str, wait_s: float) -> list[str]:
        """Look up a host. If that outlasts `wait_s`, use the previous lookup if it succeeded.

        Unlike `resolve`, this raises OSError for a name that has stopped resolving.
        """
        name = self._refresh(host)
        if name.lookup is not None:
            await asyncio.wait([name.lookup], timeout=None if name.error else wait_s)
        if name.error:
            raise socket.gaierror(socket.EAI_FAIL, name.error)
        return name.addresses

    def prefetch(self, host: str) -> None:
        """Start a lookup unless the host has an address already."""
        if host not in self._names or not self._names[host].addresses:
            self._refresh(host)

    def problem(self, host: str) -> str:
        """Describe why the last lookup of a host has not succeeded, or return ""."""
        error = self._names[host].error
        return error and f"the name {host} cannot be resolved ({error})"

    def _refresh(self, host: str) -> _Name:
        if host not in self._names:
            self._names[host] = _Name(host)
        name, loop = self._names[host], asyncio.get_running_loop()
        if name.lookup is None and loop.time() >= name.refresh_at:
            # A lookup cannot be cancelled. In a thread pool, it would delay other work and the
            # exit. If no thread can be started, the next caller tries again. `Thread.start` would
            # block the event loop until the new thread gets a CPU.
            with suppress(RuntimeError):
                start_new_thread(self._run_lookup, (loop, host, name))
                name.lookup = loop.create_future()
        return name

    def _run_lookup(self, loop: asyncio.AbstractEventLoop, host: str, name: _Name) -> None:
        try:
            addresses, problem = self._look_up(host), ""
        except (OSError, ValueError) as error:
            addresses, problem = [], getattr(error, "strerror", None) or str(error)
        with suppress(RuntimeError):  # The event loop has closed.
            loop.call_soon_threadsafe(name.finish_lookup, addresses, problem)
