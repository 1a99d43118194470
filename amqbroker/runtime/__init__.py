"""The services that every layer uses: the scheduler, timers, log records and traffic counters.

Nothing here knows about queues or connections, reads a clock or performs I/O. Start with
scheduler.py, which explains how long work is divided into turns.
"""
