"""AMQP connections and channels: executes client commands and writes the replies, without I/O."""
