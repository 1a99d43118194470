"""Tests of the HTTP API and the web UI with real tools and a real browser."""
