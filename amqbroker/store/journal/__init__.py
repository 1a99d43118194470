"""The write-ahead log that all queues of a node share.

Start with journal.py. Each line records its changes in a `QueueLog` (queue_log.py). The journal
collects them into a batch (batch.py), which store/io/ writes and syncs. compaction.py frees old
files.
"""
