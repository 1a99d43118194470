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
