"""The engine that runs links: shovels and federation.

A link is two AMQP client connections, one to a *source* and one to a *destination*, with a *window*
of unconfirmed messages between them. An end is *local* if its URI has no host.

A *provider* derives link specifications from the definitions (spec.py). The engine starts those
that belong on this node, and calls each link's *driver* for everything that depends on the kind of
link.
"""
