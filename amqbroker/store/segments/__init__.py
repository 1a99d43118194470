"""The bookkeeping for segments, the files that hold a line's paged-out messages.

backlog.py tracks the segments of one line, and segment.py the messages of one segment. outbox.py
collects the writes and deletions for the next journal batch.
"""
