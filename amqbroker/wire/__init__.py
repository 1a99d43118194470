"""The AMQP 0-9-1 wire protocol: framing, methods, content and the connection handshake."""
