"""Logins with OAuth 2 tokens. Only `service` may be imported without the extra `oauth`.

provider.py keeps the identity provider's keys current, and keys.py verifies signatures with them.
backend.py logs a client in as the user that auth/tokens.py derives from the token's claims.
"""
