"""Queues: message storage, ordering and delivery to consumers.

Start with queue.py, which connects a queue's messages (line.py) to its consumers (consumers.py).
context.py holds the state that all queues share, and each subdirectory adds one feature. This
package performs no I/O and does not depend on virtual hosts, connections or the broker.
"""
