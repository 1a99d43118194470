"""The ways in which messages leave a queue without an application's consumer.

Most of the package is *links*: shovels (shovels/) and federation (federation/), which share one
engine (relay/). The rest is an operator's moves between queues (moves.py), and the leases through
which the HTTP API hands out messages (leases.py).
"""
