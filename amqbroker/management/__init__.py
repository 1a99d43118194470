"""Administrative operations on a running broker: users, policies, listings and definitions.

The functions take the broker, return synchronously, and raise `ManagementError` for a refused
request. Those that change something return the journal position at which the change is durable, or
0 if there is nothing to wait for.
"""
