"""The options that govern a queue, and their sources.

A client declares arguments (arguments.py), and an administrator sets policies (policies.py) or
changes a live queue (settings.py). effective.py merges them into the rules that the rest of the
queue reads. The options themselves are declared in queue_options.py.
"""
