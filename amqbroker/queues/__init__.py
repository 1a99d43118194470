"""Queues: message storage, ordering and delivery to consumers.

This package performs no I/O and does not depend on virtual hosts, connections or the broker.
"""
