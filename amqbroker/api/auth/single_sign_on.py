"""Tells the web UI how to obtain a token from the identity provider (page/lib/oauth.js).

The browser talks to the provider directly, so the broker never sees an authorization code. Nothing
here is secret, and the UI needs it before anybody has logged in.
"""

from typing import Final
from urllib.parse import urlsplit

from amqbroker.api.http import Response
from amqbroker.core.broker import Broker

SETTINGS_FILE: Final = "single-sign-on.json"


def login_settings(broker: Broker) -> Response:
    """Return the parameters of the login, or an empty object if single sign-on is disabled.

    The endpoints are missing until the provider has responded for the first time.
    """
    oauth = broker.config.auth.oauth
    if not oauth.client_id:
        return Response({})
    settings: dict[str, object] = {
        "client_id": oauth.client_id,
        "scope": " ".join(oauth.client_scopes),
        "audience": oauth.resource_server_id,
    }
    config = broker.config
    if not (
        config.management.basic_auth and (config.auth.internal_users or config.auth.http.user_path)
    ):
        settings["is_required"] = True
    endpoints = broker.authenticators.browser_endpoints()
    if endpoints is not None:
        settings["authorization_endpoint"] = endpoints.authorization
        settings["token_endpoint"] = endpoints.token
    return Response(settings)


def token_origin(broker: Broker) -> str:
    """Return the origin from which the UI fetches tokens, or "" if there is none."""
    endpoints = broker.authenticators.browser_endpoints()
    if endpoints is None:
        return ""
    url = urlsplit(endpoints.token)
    return f"{url.scheme}://{url.netloc}"
