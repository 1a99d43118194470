"""Logins through external services, tested with real providers, clients and a browser."""
