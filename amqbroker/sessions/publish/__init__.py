"""The path of a message from basic.publish to its confirm.

publishing.py checks, routes and enqueues the message, and fan_out.py takes over if it has thousands
of queues. confirms.py withholds the confirm until the message is safe.
"""
