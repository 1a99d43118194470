"""Replication of the definitions that all members share.

The controller orders all changes in a log (log.py), and commit.py replicates and commits them. Each
node applies them to its broker through the interface in host.py.
"""
