"""Delivery rate limits, for a whole queue and for each of its message groups.

delivery_rate.py has the token buckets, and stored_tokens.py stores and replicates them.
queue_rate.py makes a `Gate` of the limit for the whole queue.
"""
