"""Dynamic shovels: links that move messages from a queue or exchange to another.

settings.py reads a shovel's runtime parameter, and provider.py turns it into a link, which
transfer/relay/ runs. rewriter.py adapts each message to its destination, and own_queue.py keeps
the queue of a shovel from an exchange.
"""
