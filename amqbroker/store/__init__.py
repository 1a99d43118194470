"""Durable storage: the journal, segments, their file formats, and recovery at startup.

A durable change goes into the journal (journal/), and a backlog moves to segments (segments/).
directory.py orders the writes so that recovery/ can read the directory after any crash. It uses the
interface in disk.py, which io/ implements with real files.
"""
