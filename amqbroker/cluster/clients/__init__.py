"""Forwarding of client publishes and commands to other nodes."""
