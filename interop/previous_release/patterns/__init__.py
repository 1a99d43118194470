"""Clients as the tutorials write them: they reconnect after an error, but ignore basic.cancel.

Each program takes the URIs of the nodes to try in turn, and runs several patterns. A pattern prints
`NAME connected` for each connection, and `NAME NUMBER` for each event or reply. driver.py starts
the programs, publishes the events to the exchange `events`, and answers the calls in `calls`.
"""
