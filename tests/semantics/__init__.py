"""Conformance tests of wire-level behaviour, organized by the numbered compatibility facts."""
