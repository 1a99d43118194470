"""Simulated runs that combine all features of queues with failures of nodes and links.

queues.py    draws the options of each queue
clients.py   publishers and workers, with and without transactions
operator.py  pauses, changes, purges and moves
faults.py    the failures
ledger.py    records what clients were told, and checks the guarantees
runs.py      the kinds of run
"""
