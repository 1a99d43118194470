"""The I/O layer: sockets, tasks, the clock and signals. It contains no broker logic."""
