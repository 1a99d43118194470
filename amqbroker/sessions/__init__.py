"""AMQP connections and channels: executes client commands and writes the replies, without I/O.

Start with client.py, which takes a connection's commands from the parser and handles their errors.
handlers.py maps each method of a channel (channel.py) to its handler. Messages pass through
publish/ and consume/.
"""
