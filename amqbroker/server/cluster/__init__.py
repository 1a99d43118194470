"""The I/O of a cluster node: connections to its peers and to the coordinator."""
