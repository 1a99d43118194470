"""Simulated runs in which clients use streams while nodes and the network fail.

history.py   records what clients observed of one stream, and checks the guarantees
clients.py   publishers and consumers, with and without names and transactions
workload.py  draws the streams' options, and runs the clients; also a part of `mixed` runs
faults.py    full disks, key rotations and forced recoveries
runs.py      defines the kinds of run
breaks.py    violates the rules of streams, to prove that the checks notice
"""
