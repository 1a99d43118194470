"""Cluster membership, controller election and node status."""
