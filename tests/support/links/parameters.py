"""Runtime parameters that define links."""

SHOVEL = {"src-uri": "amqp://", "src-queue": "in", "dest-uri": "amqp://", "dest-queue": "out"}
