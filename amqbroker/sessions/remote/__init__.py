"""Client access to queues whose leader is on another node.

The client's node forwards commands through a remote session (remote_sessions.py), and a proxy on
the other node executes them (proxies.py). leader_changes.py keeps consumers and deliveries valid
when a leader changes. The transport is in cluster/clients/.
"""
