"""Applications in another virtual host, which `python -m tests.sim` adds to every cluster.

They check two invariants once the cluster has settled:

    subscribers.py   a consumer is served or closed, and is cancelled only where RabbitMQ would be;
                     one that stays connected misses no confirmed message
    holdings.py      a replicated queue and its confirmed messages, including transient ones,
                     survive while the process of an in-sync replica keeps running

The kinds `bystanders` and `bystander-returns` add the clients of auto_ack.py and successors.py.
"""
