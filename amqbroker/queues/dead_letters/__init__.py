"""The source queue's side of dead-lettering.

A queue discards a message for one of the reasons in discard.py, but keeps it until the targets have
stored it (backlog.py). loader.py reads it back if it was paged out, headers.py records its history,
and checkpoint.py saves the progress. Routing needs virtual hosts, so it is in core/dead_letters/.
"""
