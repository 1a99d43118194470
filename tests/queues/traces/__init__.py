"""Tests of the records of traced messages."""
