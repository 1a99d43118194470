"""The I/O of a cluster node: connections to its peers and to the coordinator.

Start with service.py. peers.py maintains the peer connections, which handshake.py authenticates,
and coordination.py reads and writes the register. reachability.py explains missing connections.
The protocols themselves are in cluster/.
"""
