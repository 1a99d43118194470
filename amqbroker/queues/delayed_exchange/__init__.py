"""The storage behind delayed-message exchanges (exchanges/delayed.py).

A delayed message waits in internal queues (delays.py), and carries its deadline in a header
(delay_headers.py). last_second.py times the end of the delay. core/topology/delay_queues.py creates
the queues, and core/dead_letters/ routes the messages that leave them.
"""
