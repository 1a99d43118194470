"""The slow steps of access control, which must not run in a turn.

checks.py takes password checks and back end requests from the node, runs them and returns the
results. http_backend.py asks an external service. The rules are in auth/, and OAuth 2 is in
server/oauth/.
"""
