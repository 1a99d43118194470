"""Deduplication: a queue drops a message whose id it has already seen.

The id comes from the publisher (message_ids.py) or from a link (link_ids.py). cache.py remembers
ids for a period, and records.py stores and replicates them. For unique jobs, until_finished.py
instead holds an id while its message is in the queue, guarded by late_acks.py.
"""
