"""The path of a message from its queue to a client, and its acknowledgement.

consuming.py starts consumers and answers gets, consumer.py sends deliveries, and settling.py
handles acks and nacks. ack_timeouts.py takes back deliveries that are held for too long.
reply_to.py delivers RPC replies without a queue.
"""
