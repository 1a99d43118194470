"""The control commands, grouped into modules by topic."""
