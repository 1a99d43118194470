"""The AMQP methods that declare, bind, purge and delete queues and exchanges.

The handlers check permissions and write replies; core/ makes the changes. deletions.py lets a
command wait for a deletion that takes several turns.
"""
