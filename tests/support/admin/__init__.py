"""Clients of the control socket, the command-line tools and the HTTP API."""
