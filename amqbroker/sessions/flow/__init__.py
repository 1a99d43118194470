"""Backpressure on a connection's input (docs/internals/FLOW_CONTROL.md).

Commands that cannot run yet wait in pending_commands.py. Publishers are stopped by alarms
(blocking.py) and by rate limits (publish_limits.py). read_ahead.py buffers their further input
meanwhile, so that acknowledgements still take effect.
"""
