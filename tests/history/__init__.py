"""Tests of the stored charts and the event log."""
