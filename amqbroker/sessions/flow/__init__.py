"""Backpressure on a connection's input (docs/internals/FLOW_CONTROL.md).

Commands that cannot run yet wait in pending_commands.py. Publishers are stopped by alarms
(blocking.py) and by rate limits (publish_limits.py). A blocked connection is not read. A throttled
one is, and read_ahead.py buffers its input until it may run.
"""
