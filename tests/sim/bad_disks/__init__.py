"""Simulated runs in which the disk of one node is faulty. `python -m tests.sim.bad_disks KIND SEED`
plays one run and prints the logs of its nodes.

disk.py         a fake disk that can return I/O errors, lie about syncs and go back in time
damage.py       the faults, for each kind of file
nodes.py        nodes that start, recover, write and exit as the real process does
network.py      the cluster of those nodes, in which a node's id differs from its name
schedules.py    the moments at which faults strike, and the restarts around them
queues.py       the queues, their clients and their checks
streams.py      the streams, their clients and their checks
definitions.py  clients that add and delete users and queues, and their checks
reader.py       a consumer that reads a whole queue, for the final verification
runs.py         the kinds of run, and the final verification
"""
