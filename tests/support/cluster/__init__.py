"""Clusters, in memory and as processes."""
