"""The inter-node protocol: message types, encoding and acknowledgements.

protocol.py lists the types, messages/ and packing.py encode them, and packets.py frames them.
peer_link.py holds the state of one peer connection, whose socket is in server/cluster/peers.py.
"""
