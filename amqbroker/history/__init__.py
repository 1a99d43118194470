"""The charts and the event log that a node keeps on disk (docs/internals/HISTORY.md).

History is expendable. It has its own files and its own writer, and no error in it affects messages.
"""
