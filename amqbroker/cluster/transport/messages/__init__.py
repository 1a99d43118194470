"""Peer messages as classes with named fields. Each layout is in its `pack` and `read` methods.

`read` raises PacketError. If several classes share a message type, one function tells them apart.
The previous release must read what this one sends: append new fields, and read them only if they
are present. tests/promises/test_peer_messages.py has recorded messages of that release.
"""
