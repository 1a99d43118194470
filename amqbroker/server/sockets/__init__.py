"""The sockets of AMQP clients and links.

listeners.py and acceptor.py accept connections, and outgoing.py opens those of links. connection.py
moves bytes between one socket and the node, and linger.py closes it. parking.py and pacing.py bound
the work for thousands of sockets.
"""
