"""The control socket and its commands, which serve the command line and the HTTP API."""
