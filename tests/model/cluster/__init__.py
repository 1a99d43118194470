"""The reference model on three healthy nodes: a client must not be able to tell them from one.

network.py      in-memory nodes whose turns, packets and disk writes occur in random order
nodes.py        the cluster behind the interface of a single node under test
differences.py  the permitted differences from one node, and the model that allows them
shares.py       the check that queues share a channel's prefetch limit equally
run.py          one run, and its steps
maintenance.py  runs with drains, rebalancing, clean restarts and short outages
bursts.py       commands that are sent while earlier ones are still in progress
"""
