"""Rebuilds the broker from the data that store/recovery/ has read, and looks for damage.

restore.py recreates the definitions, and restore_messages.py refills the queues. orphans.py and
startup_damage.py handle damaged files at startup. verification.py keeps checking the files while
the node runs.
"""
