"""Authentication and authorization of users.

sasl.py parses a client's credentials, and a back end (backends.py) turns them into a user
(users.py). An internal user has stored permissions (permissions.py). Those of an external user
(grants.py) come from a token (scopes.py) or an HTTP service (http_grants.py). The slow steps run in
server/auth/ and server/oauth/.
"""
