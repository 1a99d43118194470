"""Routes the messages that queues have discarded (queues/dead_letters/) to their targets.

Start with router.py, which removes a dead letter from its source only after the targets (routes.py)
have stored it. A dead letter may first wait for its source's mirrors (barrier.py) or for a route
(unroutable.py).
"""
