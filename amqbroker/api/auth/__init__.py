"""Access control for HTTP requests.

access.py authenticates a request and checks the user's tags. authorization.py repeats a handler
after an external back end has decided. single_sign_on.py configures the web UI's OAuth 2 login.
"""
