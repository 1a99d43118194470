"""Encryption at rest with real processes: a rolling conversion, and the manual's examples."""
