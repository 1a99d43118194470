"""Helpers for the tests of queue features."""
