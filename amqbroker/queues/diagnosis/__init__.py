"""What a leader observes about a queue's consumers, for its findings.

failures.py notices deliveries that keep failing, and holds.py those that take too long.
"""
