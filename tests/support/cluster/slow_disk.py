"""A disk on which every write takes a fixed time, for the nodes of a `MemoryCluster`."""


def slow_down(node, seconds, *, only_above_bytes=0):
    """Make each of a node's writes take `seconds`, except those of at most `only_above_bytes`."""
    started_at = node.now

    def write():
        nonlocal started_at
        if node._batch is None:
            node._batch, started_at = node.node.take_batch(node.now), node.now
        if node._batch is None:
            return False
        is_slow = sum(map(len, node._batch.chunks)) > only_above_bytes
        if is_slow and node.now < started_at + seconds:
            return False
        return type(node)._write_journal(node)

    node._write_journal = write


def restore_speed(node):
    """Undo `slow_down`."""
    vars(node).pop("_write_journal", None)
