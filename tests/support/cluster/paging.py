"""Memory limits that make the nodes of a `MemoryCluster` page messages out."""


def small_memory(cluster):
    """Set low memory limits on all nodes, so that replicas page out early."""
    for node in cluster.nodes.values():
        memory = node.node.broker.memory
        memory.replica_journal_bytes_max = 20_000
        memory.bytes_max = 100_000
        memory.segment_messages_min = 2
        memory.eager_spill_bytes = 5_000


def without_memory(cluster):
    """Set the memory limits of all nodes to zero, so that replicas page out every message."""
    for node in cluster.nodes.values():
        memory = node.node.broker.memory
        memory.bytes_max = memory.replica_journal_bytes_max = memory.eager_spill_bytes = 0
        memory.head_eviction_min_bytes, memory.segment_messages_min = 1, 2
        memory.packed_group_min = 1
