"""Runtime parameters that define links."""

from __future__ import annotations

SHOVEL = {"src-uri": "amqp://", "src-queue": "in", "dest-uri": "amqp://", "dest-queue": "out"}
