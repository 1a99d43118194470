"""Streams: queues that keep their messages when they are consumed.

A stream stores its messages as a mirror does (queues/replication/replica.py), in the journal and in
segments, and has no ready list. Its `Queue` provides the name, bindings, placement and consumer
list, and delegates everything else to `Queue.stream`.

    queue_type.py     the `QueueType`
    stream.py         appending, visibility, and the interface for the rest of the broker
    stamps.py         the headers that hold a message's offset and arrival time
    storage.py        finds messages by offset or time
    recent.py         keeps the newest of those messages in memory
    reader.py         reads messages in order, from memory or from segments
    subscription.py   the arguments of a consumer
    cursors.py        delivers to consumers, and keeps one consumer active for each name
    checkpoint.py     the durable state: named offsets and the committed offset
    retention.py      removes the oldest messages
    sizes.py          measures messages for the size limit
    reissue.py        gives new offsets to in-doubt messages after a forced recovery
    peek.py           reads messages for an operator

An *offset* is the number by which clients identify a message. Offsets are consecutive, even across
leader changes. The store and replication use the message's *index*, which jumps with every leader
term. Both increase in the order of the stream.
"""
