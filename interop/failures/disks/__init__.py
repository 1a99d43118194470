"""The disk fault matrix: one node of a real cluster has a bad disk, and must repair itself."""
