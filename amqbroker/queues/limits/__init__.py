"""Limits on a queue's length, message age and idle time.

length_limits.py and ttl.py decide which messages must go, and pruner.py removes them, over several
turns if necessary. admission.py decides whether a new message fits. idle_timeout.py expires an
unused queue.
"""
