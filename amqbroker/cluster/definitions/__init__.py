"""Replication of the definitions that all members share."""
