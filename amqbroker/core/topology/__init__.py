"""The creation and deletion of queues, exchanges and virtual hosts.

checks.py validates a declaration. partitions.py and delay_queues.py create the queues that belong
to an exchange. A large deletion takes several turns and survives a restart (deletions.py), and
cleanup.py frees what remains afterwards.
"""
