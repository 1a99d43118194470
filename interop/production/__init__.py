"""Executes docs/PRODUCTION.md on test machines, while clients count their messages."""
