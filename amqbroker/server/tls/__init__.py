"""TLS for the broker's listeners and outgoing connections.

certificates.py and clients.py create contexts, loaded.py holds those in use, and inventory.py
replaces them when their files change. handshakes.py performs a handshake and reports why it failed,
and chains.py limits the length of a client's chain.
"""
