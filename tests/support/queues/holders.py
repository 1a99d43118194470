"""Inspection of a node's registry of holders."""

from amqbroker.queues.waiting_messages import WaitingMessages


def waiting_lists(node):
    """Return the registered lists of delayed, blocked, skipped or dropped messages."""
    return [each for each in node.broker.holders() if isinstance(each, WaitingMessages)]
