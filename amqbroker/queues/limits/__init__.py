"""Limits on a queue's length, message age, idle time and delivery rate.

length_limits.py and ttl.py decide which messages must go, and pruner.py removes them, over several
turns if necessary. admission.py decides whether a new message fits. idle_timeout.py
expires an unused queue, and delivery_rate.py throttles deliveries.
"""
