"""Durable storage: the journal, segments, their file formats, and recovery at startup."""
