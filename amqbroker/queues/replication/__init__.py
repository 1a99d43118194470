"""A queue's side of replication; the protocol is in cluster/replication/.

placement.py says which nodes hold the queue. A leader reports its changes through replicator.py,
and replica.py applies them to a node's copy. watermark.py keeps uncommitted messages from
consumers.
"""
