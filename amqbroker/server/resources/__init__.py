"""Watches the machine's resources, and reports them to the node (core/resources/).

monitor.py measures memory and disk space. file_limit.py reserves file descriptors for the journal,
and damage_watch.py acts on disk damage.
"""
