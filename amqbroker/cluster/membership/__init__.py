"""Cluster membership, controller election and node status.

The register (register.py) lists the members and the controller. A coordinator (coordinator.py)
stores it, in ZooKeeper or in memory, and election.py decides when to change it. The rest of the
cluster logic asks nodes.py which members are reachable.
"""
