"""Access control for an AMQP connection, based on the users and back ends of auth/.

login.py holds the connection's identity, and token_renewal.py replaces its token. permissions.py
checks each command. authorization.py suspends a command while an external back end decides.
"""
