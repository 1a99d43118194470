"""The AMQP 0-9-1 wire protocol: framing, methods, content and the connection handshake.

parser.py turns input into commands (commands.py). writer.py encodes the frames of the message path
into a connection's outbox (outbox.py), and method_codec.py handles the other methods. A message's
properties stay encoded, and properties.py reads and edits them in that form.
"""
