"""Conformance tests of wire-level behaviour."""
