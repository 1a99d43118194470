"""The store's access to real files and threads. It belongs to the I/O layer.

files.py implements the interface of store/disk.py, writer.py writes one journal batch at a time,
and backup.py copies a directory that is in use.
"""
