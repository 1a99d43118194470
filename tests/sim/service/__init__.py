"""Checks that a cluster with the default settings serves when it could, and says so when it cannot.

A. Nothing that a node does or advises loses a confirmed message that a running node has.
B. A queue that enough healthy nodes could serve is served within seconds.
C. Every request gets an answer (tests/sim/answers.py), and no queue is left that no client knows.

cluster.py        the nodes, with the parts of the server that these checks depend on
faults.py         the random schedule of faults and repairs
applications.py   the clients, and the record of their messages
operator.py       follows the advice that nodes print, with the real commands
expectations.py   decides which queues could be served
runs.py           plays a seed, and applies the checks
breaks.py         deliberate defects that the checks must detect
"""
