"""Translation of the settings of RabbitMQ's OAuth 2 back end."""

from amqbroker.config.model import OAuth
from amqbroker.deployment.translation.oauth import NO_KEY
from tests.deployment.translation.examples import OAUTH


def prefixed(*lines):
    return [f"auth_oauth2.{line}" for line in lines]


def test_the_settings_of_a_single_provider_are_translated(translate):
    lines = prefixed(
        *("scope_prefix = ''", "verify_aud = false", "additional_scopes_key = roles a.b"),
        *("preferred_username_claims.1 = name", "https.cacertfile = ca.pem"),
        *("scope_aliases.admin = tag:administrator read:*/*", "algorithms.1 = RS256"),
        *("scope_aliases.1.alias = api://dev", "scope_aliases.1.scope = read:*/*"),
        "discovery_endpoint_params.appid = x",
    )
    sign_on = ("management.oauth_enabled = true", "management.oauth_client_id = web")
    assert translate(*OAUTH, *lines, *sign_on).config.auth.oauth == OAuth(
        issuer="https://id.test/shop",
        resource_server_id="rabbitmq",
        verify_iss=False,
        verify_aud=False,
        discovery_url="https://id.test/shop/.well-known/openid-configuration?appid=x",
        default_key=NO_KEY,
        algorithms=("RS256",),
        scope_prefix="",
        scope_aliases={"admin": ("tag:administrator", "read:*/*"), "api://dev": ("read:*/*",)},
        additional_scopes_key=("roles", "a.b"),
        preferred_username_claims=("name",),
        client_id="web",
        ca_certificates="ca.pem",
    )


def test_keys_in_files_need_no_issuer(translate):
    lines = prefixed("signing_keys.a = a.pem", "default_key = a")
    oauth = translate(*OAUTH[:2], *lines).config.auth.oauth
    assert (oauth.signing_keys, oauth.default_key) == ({"a": "a.pem"}, "a")


def test_a_list_of_unsupported_algorithms_does_not_allow_all_others(translate):
    outcome = translate(*OAUTH, "auth_backends.2 = internal", *prefixed("algorithms.1 = HS256"))
    assert not outcome.config.auth.oauth.is_enabled()
    assert "a public-key algorithm" in outcome.messages


def test_the_single_sign_on_audience_parameter_is_not_reported_as_unsupported(translate):
    outcome = translate(
        *(*OAUTH, "management.oauth_enabled = true", "management.oauth_client_id = web"),
        "management.oauth_authorization_endpoint_params.audience = rabbitmq",
        "management.oauth_disable_basic_auth = true",
    )
    assert outcome.keys("unsupported") == ["management.oauth_disable_basic_auth"]
    assert "has a password form" in outcome.messages


def test_a_second_resource_server_is_accepted_only_with_the_same_settings(translate):
    lines = prefixed(
        *("scope_prefix = p.", "resource_servers.1.id = same", "resource_servers.2.id = other"),
        *("resource_servers.2.scope_prefix = q.", "resource_servers.foreign.oauth_provider_id = b"),
        "oauth_providers.b.issuer = https://other.test",
    )
    outcome = translate(*OAUTH, *lines)
    assert outcome.config.auth.oauth.additional_audiences == ("same",)
    assert len(outcome.keys("unsupported")) == 3


def test_a_resource_server_selects_its_named_provider(translate):
    lines = prefixed(
        *("resource_servers.shop.oauth_provider_id = b", "resource_servers.shop.scope_prefix = p."),
        *(
            "oauth_providers.b.jwks_uri = https://b.test",
            "oauth_providers.c.issuer = https://c.test",
        ),
    )
    oauth = translate(OAUTH[0], *lines).config.auth.oauth
    assert (oauth.resource_server_id, oauth.scope_prefix) == ("shop", "p.")
    assert (oauth.issuer, oauth.jwks_uri) == ("", "https://b.test")


def test_several_resource_servers_always_need_an_audience(translate):
    lines = prefixed("scope_prefix = p.", "resource_servers.1.id = dev", "verify_aud = false")
    assert translate(*OAUTH, *lines).config.auth.oauth.verify_aud


def test_a_resource_server_overrides_the_common_keys(translate):
    lines = prefixed("additional_scopes_key = a", "resource_servers.1.additional_scopes_key = b")
    assert translate(OAUTH[0], OAUTH[2], *lines).config.auth.oauth.additional_scopes_key == ("b",)


def test_the_check_of_the_discovered_issuer_is_kept(translate):
    for value in (True, False):
        line = f"auth_oauth2.discovery.verify_issuer = {str(value).lower()}"
        assert translate(*OAUTH, line).config.auth.oauth.verify_iss is value


def test_looser_checks_of_tokens_and_urls_are_unsupported(translate):
    keys = ["auth_oauth2.require_exp", "auth_oauth2.discovery.verify_https_endpoints"]
    assert translate(*OAUTH, *(f"{key} = false" for key in keys)).keys("unsupported") == keys
    strict = translate(*OAUTH, *(f"{key} = true" for key in keys))
    assert (strict.code, strict.keys("unsupported")) == (0, [])


def test_a_resource_server_has_its_own_audience_check(translate):
    outcome = translate(OAUTH[0], OAUTH[2], "auth_oauth2.resource_servers.a.verify_aud = false")
    assert outcome.config.auth.oauth.verify_aud is False


def test_regular_expressions_in_scopes_are_never_read_as_wildcards(translate):
    provider = ("default_oauth_provider = p", "oauth_providers.p.issuer = https://id.test")
    lines = [f"auth_oauth2.{line}" for line in (*provider, "scope_pattern_syntax = regex")]
    assert translate(*OAUTH[:2], *lines).keys("unsafe") == ["auth_oauth2.scope_pattern_syntax"]
    second = "auth_oauth2.resource_servers.b.scope_pattern_syntax = regex"
    outcome = translate(*OAUTH, "auth_oauth2.scope_prefix = mq.", second)
    assert not outcome.config.auth.oauth.additional_audiences
