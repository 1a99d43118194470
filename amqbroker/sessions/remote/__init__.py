"""Client access to queues whose leader is on another node.

The client's node forwards commands through a remote session (remote_sessions.py), and a proxy on
the other node executes them (proxies.py). leader_changes.py keeps consumers and deliveries valid
when a leader changes. A channel's prefetch limit is divided among the leaders (shared_prefetch.py,
prefetch_credit.py), and replies wait for their effects (barriers.py, closes.py,
settlement_waits.py). signals.py names the frames that only nodes exchange, and channel_state.py has
a channel's fields. The transport is in cluster/clients/.
"""
