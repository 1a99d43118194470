"""Port allocation for test servers, including servers that restart on the same port."""

import itertools
import os
import random
import socket

# Below the ephemeral range, so that no client socket takes a port while its server restarts.
PORTS = range(20_000, 32_000)
# Each pytest-xdist worker gets a disjoint subset, so that workers cannot take each other's ports.
if worker := os.environ.get("PYTEST_XDIST_WORKER"):
    PORTS = PORTS[int(worker.removeprefix("gw")) % 32 :: 32]
# Ports are handed out in rotation, because a server may not have bound the previous one yet.
_CANDIDATES = itertools.cycle(random.sample(PORTS, len(PORTS)))


def use_share(index, count):
    """Limit this process to one of `count` disjoint subsets of its ports."""
    global _CANDIDATES
    ports = PORTS[index::count]
    _CANDIDATES = itertools.cycle(random.sample(ports, len(ports)))


def free_port():
    """Return an unused loopback port."""
    while True:
        port = next(_CANDIDATES)
        try:
            with socket.create_server(("127.0.0.1", port)):
                return port
        except OSError:
            continue
