"""Test clusters, either in memory or as separate processes."""
