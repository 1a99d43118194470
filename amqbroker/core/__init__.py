"""Broker state without I/O: virtual hosts, routing, definitions and the queue lifecycle.

Start with broker.py, the state that all connections share, and vhost.py, which routes messages to
queues. sessions/ and management/ act on this state. It reaches other nodes through the interface in
cluster_api.py.
"""
