"""Broker state without I/O: virtual hosts, routing, definitions and the queue lifecycle."""
