"""The single sign-on settings that the web UI reads before login."""

import json

from amqbroker.testing import broker
from tests.support.admin.api import Api
from tests.support.auth.provider import API_ONLY, Issuer


def settings_and_policy(api):
    response = api.open("GET", "/prefix/single-sign-on.json", Authorization="")
    return json.loads(response.text), api.open("GET", "/").headers["Content-Security-Policy"]


def test_without_oauth_the_content_security_policy_has_no_connect_src(api):
    settings, policy = settings_and_policy(api)
    assert settings == {}
    assert "connect-src" not in policy


def test_the_ui_may_connect_to_the_token_endpoint():
    with (
        Issuer().serving() as issuer,
        broker(
            auth={"oauth": issuer.settings(client_id="ui")},
            management=API_ONLY,
        ) as running,
    ):
        api = Api(running)
        # A login waits for the first download.
        header = f"Bearer {issuer.token('tag:management')}"
        assert api.ask("GET", "auth", Authorization=header) == (200, {"oauth_enabled": True})
        settings, policy = settings_and_policy(api)
    assert settings["client_id"] == "ui"
    assert settings["token_endpoint"] == f"{issuer.url}/token_endpoint"
    assert policy.endswith(f"; connect-src 'self' {issuer.url}")


def test_without_basic_auth_only_bearer_tokens_log_in():
    with (
        Issuer().serving() as issuer,
        broker(
            auth={"oauth": issuer.settings(client_id="ui")},
            management=API_ONLY | {"basic_auth": False},
        ) as running,
    ):
        api = Api(running)
        header = f"Bearer {issuer.token('tag:management')}"
        assert api.ask("GET", "whoami", Authorization=header)[0] == 200
        assert api.ask("GET", "whoami")[0] == 401
        assert api.ask("POST", "login", b"username=guest&password=guest")[0] == 401
        assert settings_and_policy(api)[0]["is_required"]
