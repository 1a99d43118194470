"""Queues: message storage, ordering and delivery to consumers.

Start with queue.py, which holds a queue's messages (line.py), and serving.py, which has its
consumers on the node that serves it. context.py holds the state that all queues share. These
modules and their imports are the core, which calls the optional features only through feature.py.

Each directory with a public.py has features, and assembly.py lists them. delivery.py, move_scan.py
and emptiness.py build on both. This package performs no I/O and does not depend on virtual hosts,
connections or the broker.
"""
