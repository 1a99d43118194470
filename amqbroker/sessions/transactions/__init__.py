"""AMQP transactions.

A transactional channel collects its publishes and settlements in buffer.py. At tx.commit,
commit_checks.py verifies that all of them can take effect, and tx_methods.py applies them.
"""
