"""Logins with OAuth 2 tokens. Only `service` may be imported without the extra `oauth`."""
