"""Runs a node on the event loop.

runner.py passes input to the node, ends its turns and carries out its I/O requests. batch_timing.py
chooses when to write. pauses.py measures how long the loop is unresponsive, and garbage.py keeps
garbage collection from prolonging that. time_slices.py divides the long loops of other tasks.
"""
