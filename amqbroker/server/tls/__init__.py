"""TLS for the broker's listeners and outgoing connections.

certificates.py loads and reloads certificates. handshakes.py performs a handshake and reports why
it failed, and chains.py limits the length of a client's chain.
"""
