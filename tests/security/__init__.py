"""Attacks that must all fail. docs/internals/ATTACKS.md gives an overview."""
