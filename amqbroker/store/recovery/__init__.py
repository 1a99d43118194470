"""Recovers a data directory after a shutdown or a crash.

replay.py finds the definitions and live messages, from which core/recovery/ rebuilds the broker.
salvage.py lets a cluster node start despite damage, and inspect.py examines a directory offline.
"""
