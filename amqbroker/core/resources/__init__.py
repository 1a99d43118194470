"""Keeps a node within its memory and disk space.

page_out.py frees memory and compaction.py frees journal files. If that is not enough, alarms.py
blocks publishers. full_disk.py handles a write that fails for lack of space. The measurements come
from server/resources/ and memory_usage.py.
"""
