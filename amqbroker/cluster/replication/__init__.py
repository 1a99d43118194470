"""Queue replication: replica placement, and keeping mirrors in sync with their leaders.

Start with leader.py and mirror.py, the two ends of the protocol. A mirror first lists its messages
(follow.py), and then receives those that it lacks (catch_up.py). mirror_states.py lists its
states. The controller chooses replicas and leaders (planner.py, succession.py). A queue's own side
is in queues/replication/.
"""
