"""The I/O layer: sockets, tasks, the clock and signals. It contains no broker logic.

startup.py opens the data directory, creates the node and starts its tasks. loop/ then drives the
node with the input from sockets/ and cluster/. reload.py applies a changed configuration, and
shutdown.py completes a clean stop.
"""
