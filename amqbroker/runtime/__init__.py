"""The services that every layer uses: the scheduler, timers, throttles, log records and counters.

Nothing here knows about queues or connections, reads a clock or performs I/O. Start with
scheduler.py, which explains how long work is divided into turns.
"""
