"""Recognizes the names by which `--node` may refer to the local node of a cluster."""

import os
from socket import gethostname


def is_local_name(name: str, own_name: str) -> bool:
    """Return whether `name` is this node's, or one that RabbitMQ's tools use for the local node."""
    prefix, _, host = name.partition("@")
    if own_name in (name, host) or name == os.environ.get("RABBITMQ_NODENAME"):
        return True
    machine = gethostname().lower()
    is_this_machine = host.lower() in ("", "localhost", "127.0.0.1", machine.partition(".")[0])
    return prefix == "rabbit" and (is_this_machine or f"{host.lower()}.".startswith(f"{machine}."))
