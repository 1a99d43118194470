"""What the queues of a node report about themselves.

ledger.py accounts for every message, by the reasons in reasons.py. totals.py adds up the figures of
all queues (figures.py) by visiting only those that change. It also maintains the indexes from which
lists and findings are answered (name_index.py, watch_lists.py).
"""
