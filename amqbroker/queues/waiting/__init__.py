"""Messages that wait outside a queue's ready list, and that no client holds.

A message can wait for a retry (retries.py), for its time (schedule.py), for an earlier message of
its group (groups.py), or for the end of a move that has skipped it (skipped.py). Each kind of list
derives from the class in queues/waiting_messages.py, so it can be counted, purged and paged out
like the others. restoring.py loads their stored times, and lifecycle.py has their features.
"""
