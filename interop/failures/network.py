"""The simulated hosts: network namespaces joined by a switch, whose links can be cut.

The run has its own network, mount and PID namespaces, so the kernel cleans everything up however
the run ends. Clients reach the brokers over a second network, which is never cut.
"""

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import combinations
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from interop.failures.name_server import NameServer
from tests.support.polling import FailedError

BROKERS: Final = ("a", "b", "c")
KEEPERS: Final = ("ka", "kb", "kc")

_OWN: Final = ("--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child")
_INSIDE: Final = "FAILURES_INSIDE"
_NAMES: Final = Path("/run/netns")
_SWITCH: Final = "10.77.0.250"
# A MAC address that no host has.
_NOWHERE: Final = "02:00:00:00:00:ff"


class Network:
    """The simulated hosts and the connectivity between them."""

    def __init__(self, brokers: Sequence[str] = BROKERS, keepers: Sequence[str] = KEEPERS) -> None:
        self._brokers = brokers
        self.can_cut = bool(os.environ.get(_INSIDE))
        first = "10.77.0" if self.can_cut else "127.77.0"
        names = (*brokers, *keepers)
        self.addresses = {name: f"{first}.{number}" for number, name in enumerate(names, 1)}
        # The address at which clients reach each broker.
        self.fronts = dict(self.addresses)
        # The name or address by which the brokers reach each host.
        self.hosts = dict(self.addresses)
        self.name_server: NameServer | None = None
        if self.can_cut:
            self._build()

    def use_host_names(self) -> None:
        """Give the hosts names and a name server, if the run has its own namespaces."""
        if not self.can_cut:
            return
        self.hosts = {name: f"{name}.cluster.test" for name in self.addresses}
        records = {host: self.addresses[name] for name, host in self.hosts.items()}
        self.name_server = NameServer(_SWITCH, records)
        for name, text in (
            ("resolv.conf", f"nameserver {_SWITCH}\n"),
            ("nsswitch.conf", "hosts: files dns\n"),
        ):
            # The mount is visible only in this run's mount namespace.
            with NamedTemporaryFile("w", buffering=1) as file:
                file.write(text)
                subprocess.run(
                    ["mount", "--bind", file.name, f"/etc/{name}"], check=True, timeout=10
                )

    def enter(self, name: str) -> list[str]:
        """Return the command prefix that runs a program on this host."""
        return ["nsenter", f"--net={_NAMES / name}"] if self.can_cut else []

    def cut(self, name: str, *others: str) -> None:
        """Silently drop all packets between a host and the given others."""
        self._route(name, others, f"replace {{}} lladdr {_NOWHERE} nud permanent")

    def join(self, name: str, *others: str) -> None:
        """Undo `cut`."""
        self._route(name, others, "del {}")

    def reset(self, name: str, other: str) -> None:
        """Reset the TCP connections between two hosts."""
        if not self._run_on(
            name, "ss", "--no-header", "--kill", "-t", "dst", self.addresses[other]
        ):
            raise FailedError(f"ss has reset no connection between {name} and {other}")

    def connections(self, name: str, other: str) -> set[frozenset[bytes]]:
        """Return the endpoints of each TCP connection that both hosts consider established."""
        ours, theirs = (
            self._run_on(one, "ss", "-Htn", "state", "established", "dst", self.addresses[far])
            for one, far in ((name, other), (other, name))
        )
        ends = [{frozenset(line.split()[-2:]) for line in it.splitlines()} for it in (ours, theirs)]
        return ends[0] & ends[1]

    @contextmanager
    def wrong_mtu(self, name: str, other: str) -> Iterator[None]:
        """Silently drop the large packets between two hosts."""
        for one, far in ((name, other), (other, name)):
            rule = f"ip saddr {self.addresses[far]} meta length > 1400 drop"
            chain = f"chain input {{ type filter hook input priority 0; {rule}; }}"
            self._run_on(one, "nft", f"table ip mtu {{ {chain}; }}")
        yield
        for one in (name, other):
            self._run_on(one, "nft", "delete table ip mtu")

    def _run_on(self, name: str, *words: str) -> bytes:
        return subprocess.check_output([*self.enter(name), *words], timeout=10)

    def pull(self, name: str) -> None:
        """Take this host's link down."""
        _ip(f"link set s-{name} down")

    def plug(self, name: str) -> None:
        """Bring this host's link back up."""
        _ip(f"link set s-{name} up")

    def _route(self, name: str, others: tuple[str, ...], change: str) -> None:
        for other in others:
            for one, far in ((name, other), (other, name)):
                _ip(f"-n {one} neigh {change.format(self.addresses[far])} dev eth0")

    def _build(self) -> None:
        _NAMES.mkdir(parents=True, exist_ok=True)
        mount_memory(_NAMES, 1 << 20)
        _ip("link set lo up")
        _ip("link add switch type bridge")
        _ip("link set switch up")
        _ip(f"addr add {_SWITCH}/24 dev switch")
        for number, (name, address) in enumerate(self.addresses.items(), 1):
            _ip(f"netns add {name}")
            _ip(f"-n {name} link set lo up")
            _ip(f"link add s-{name} type veth peer name eth0 netns {name}")
            _ip(f"link set s-{name} master switch up")
            _ip(f"-n {name} addr add {address}/24 dev eth0")
            _ip(f"-n {name} link set eth0 up")
            if name in self._brokers:
                self.fronts[name] = f"10.78.{number}.2"
                _ip(f"link add c-{name} type veth peer name eth1 netns {name}")
                _ip(f"addr add 10.78.{number}.1/24 dev c-{name}")
                _ip(f"link set c-{name} up")
                _ip(f"-n {name} addr add 10.78.{number}.2/24 dev eth1")
                _ip(f"-n {name} link set eth1 up")

    def heal(self) -> None:
        """Restore full connectivity."""
        for name in self.addresses:
            self.plug(name)
            _ip(f"-n {name} neigh flush nud permanent dev eth0")

    def pairs(self) -> list[tuple[str, str]]:
        """Return every pair of brokers."""
        return list(combinations(self._brokers, 2))


def enter_own_namespaces(module: str) -> None:
    """Rerun this module with the same options in new namespaces, and exit when it does.

    If namespaces are not permitted, print a notice and return.
    """
    if os.environ.get(_INSIDE):
        return
    words = ["unshare", *_OWN]
    if os.geteuid() != 0:
        words.append("--map-root-user")
    try:
        tried = subprocess.run([*words, "ip", "link", "add", "x", "type", "bridge"], timeout=10)
        is_allowed = tried.returncode == 0
    except OSError, subprocess.TimeoutExpired:
        is_allowed = False
    if not is_allowed:
        print("Network namespaces are not allowed here: no cuts and no full disks.", flush=True)
        return
    environment = os.environ | {_INSIDE: "1"}
    command = [*words, sys.executable, "-m", module, *sys.argv[1:]]
    os.execvpe(command[0], command, environment)


def mount_memory(folder: Path, size: int) -> None:
    """Mount a tmpfs of `size` bytes on this directory."""
    words = ["mount", "-t", "tmpfs", "-o", f"size={size}", "amqbroker", str(folder)]
    subprocess.run(words, check=True, timeout=10)


def _ip(words: str) -> None:
    subprocess.run(["ip", *words.split()], check=True, timeout=10)
