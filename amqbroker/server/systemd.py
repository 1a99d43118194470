"""Notifies systemd that the broker is ready, for `Type=notify` units. See sd_notify(3)."""

from __future__ import annotations

import logging
import os
import socket

logger = logging.getLogger("amqbroker")


def notify_ready() -> None:
    """Send READY=1 to systemd if NOTIFY_SOCKET is set. A failure is only logged."""
    name = os.environ.get("NOTIFY_SOCKET")
    if not name:
        return
    # A leading `@` denotes the abstract socket namespace.
    address = "\0" + name[1:] if name.startswith("@") else name
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto(b"READY=1", address)
    except OSError as error:
        logger.warning("cannot report readiness to NOTIFY_SOCKET %s: %s", name, error)
