"""Validation of the `auth` section."""

import pytest

from amqbroker.config import ConfigError, load

URLS = {f"{kind}_path": f"https://auth.test/{kind}" for kind in ("user", "vhost", "resource")}


def problems(**http):
    with pytest.raises(ConfigError) as caught:
        load(options={"auth": {"http": http}})
    return [problem.text for problem in caught.value.problems]


def test_the_topic_url_is_optional():
    assert load(options={"auth": {"http": URLS}}).auth.http.topic_path == ""


def test_the_other_urls_must_be_set_together():
    assert problems(user_path=URLS["user_path"], vhost_path=URLS["vhost_path"]) == [
        "auth.http.resource_path: user_path, vhost_path and resource_path must be set together"
    ]


@pytest.mark.parametrize(
    "url", ["/auth/topic", "ftp://ann:secret@auth.test/", "http://", "http://a:b/", "http://[/"]
)
def test_an_invalid_url_is_reported_without_its_value(url):
    assert problems(**URLS, topic_path=url) == [
        "auth.http.topic_path: expected a URL that starts with http:// or https://"
    ]


OAUTH = {"issuer": "https://id.test/realm", "resource_server_id": "rabbitmq"}


@pytest.mark.parametrize(
    "changes",
    [
        {"issuer": "http://localhost:8080"},
        {"issuer": "http://[::1]:8080/realm"},
        {"issuer": "just a name", "jwks_uri": "http://127.0.0.1/keys"},
    ],
)
def test_a_provider_on_this_machine_needs_no_tls(changes):
    assert load(options={"auth": {"oauth": OAUTH | changes}}).auth.oauth.issuer


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("issuer", ""),
        ("issuer", "http://id.test"),
        ("issuer", "http://127.0.0.1.id.test"),
        ("issuer", "https://ann:secret@id.test"),
        ("jwks_uri", "http://id.test/keys"),
        ("jwks_uri", "https://id.test;script-src/keys"),
        ("resource_server_id", ""),
    ],
)
def test_invalid_oauth_settings_are_reported(key, value):
    with pytest.raises(ConfigError) as caught:
        load(options={"auth": {"oauth": OAUTH | {key: value}}})
    (problem,) = caught.value.problems
    assert problem.text.startswith(f"auth.oauth.{key}: ")


@pytest.mark.parametrize(
    ("options", "key"),
    [
        ({"auth": {"internal_users": False}}, "auth.internal_users"),
        ({"auth": {"internal_users": "maybe"}}, "auth.internal_users"),
        ({"auth": {"oauth": OAUTH | {"verify_aud": None}}}, "auth.oauth.verify_aud"),
        ({"auth": {"oauth": OAUTH | {"algorithms": ["HS256"]}}}, "auth.oauth.algorithms[0]"),
        ({"auth": {"oauth": OAUTH | {"proxy": "socks5://proxy"}}}, "auth.oauth.proxy"),
        ({"auth": {"oauth": OAUTH | {"discovery_url": "http://a/"}}}, "auth.oauth.discovery_url"),
        ({"auth": {"oauth": OAUTH | {"issuer": "", "jwks_file": "k"}}}, "auth.oauth.issuer"),
        ({"listeners": [{"address": "127.0.0.1", "mechanisms": []}]}, "listeners[0].mechanisms"),
        ({"management": {"basic_auth": False}}, "management.basic_auth"),
        ({"management": {"tls": {"key": "web.key"}}}, "management.tls.certificate"),
        (
            {"management": {"tls": {"client_certificates": "required"}}},
            "management.tls.ca_certificates",
        ),
    ],
)
def test_ambiguous_login_settings_are_refused(options, key):
    with pytest.raises(ConfigError) as caught:
        load(options=options)
    assert [problem.text.partition(":")[0] for problem in caught.value.problems] == [key]


def test_key_files_need_no_issuer_if_it_is_not_verified():
    text = "auth: {oauth: {resource_server_id: rabbitmq, jwks_file: keys.json}}"
    oauth = load(text, environ={"AMQBROKER_AUTH_OAUTH_VERIFY_ISS": "False"}).auth.oauth
    assert oauth.is_enabled()
    assert not oauth.needs_discovery()
