"""Fault injection on a real cluster with real clients (see interop/README.md)."""
