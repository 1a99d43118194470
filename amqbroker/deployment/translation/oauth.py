"""Translates the OAuth 2 back end.

RabbitMQ can have several resource servers, each with its own provider. The first one is translated.
Another becomes an additional audience if its tokens mean the same, and is left out otherwise.
"""

import re
from typing import Final, get_args
from urllib.parse import urlencode

from amqbroker.config.model import SigningAlgorithm
from amqbroker.deployment.translation.state import Entry, Translation, Verdict, values
from amqbroker.deployment.translation.tls import translate_client

ROOT: Final = "auth_oauth2"
SECTION: Final = "auth.oauth"
# The id of a key that does not exist, so that a token without a key id is refused.
NO_KEY: Final = "(none)"

_CLAIM_KEYS: Final = ("additional_scopes_key", "preferred_username_claims.*", "scope_aliases.**")


def translate_oauth(translation: Translation) -> bool:
    """Translate the back end, and return whether it can accept any token."""
    servers = _resource_servers(translation)
    if not servers:
        return False
    (server, server_id), *others = servers.items()
    provider = _provider_of(translation, server)
    if not _translate_provider(translation, provider):
        return False
    translation.set(
        f"{SECTION}.resource_server_id",
        translation.text(server_id),
        server_id,
        *translation.find(f"{server}.oauth_provider_id {ROOT}.default_oauth_provider"),
    )
    meaning = _meaning(translation, server, server_id)
    same = [each for other, each in others if _meaning(translation, other, each) == meaning]
    if same:
        translation.set(f"{SECTION}.additional_audiences", values(same), *same)
    audience = next(iter(_inherited(translation, server, "verify_aud")), None)
    if others:
        comment = "With several resource servers, the audience selects one, so it is checked."
        translation.set(f"{SECTION}.verify_aud", True, audience, comment=comment)
        translation.warn("unlike in RabbitMQ, a token may name several of the resource servers")
    elif audience:
        translation.set(f"{SECTION}.verify_aud", translation.boolean(audience, True), audience)
    _translate_claims(translation, server)
    _judge_token_rules(translation, server)
    _translate_sign_on(translation, server_id.value)
    for other, other_id in others:
        keys = translation.unhandled(f"{other}.**")
        if other_id in same:
            translation.report(
                Verdict.NO_EFFECT, "the same as for the first resource server", *keys
            )
        else:
            reason = "its tokens are refused: only one set of scope rules and keys is possible"
            translation.report(Verdict.UNSUPPORTED, reason, *keys)
    unused = translation.unhandled(f"{ROOT}.oauth_providers.**") if provider == ROOT else []
    if provider != ROOT:
        own = translation.find(f"{provider}.**")
        unused = [each for each in translation.unhandled(f"{ROOT}.**") if each not in own]
    translation.report(Verdict.NO_EFFECT, "the translated resource server does not use it", *unused)
    return True


def _resource_servers(translation: Translation) -> dict[str, Entry]:
    """Return an entry with the id of each resource server, by the prefix of the server's keys."""
    servers = {}
    if root := translation.get(f"{ROOT}.resource_server_id"):
        servers[ROOT] = root
    for entry in translation.find(f"{ROOT}.resource_servers.[\\w-]+.**"):
        prefix = f"{ROOT}.resource_servers.{entry.word(2)}"
        named = translation.get(f"{prefix}.id") or Entry(prefix, entry.word(2), entry.where)
        servers.setdefault(prefix, named)
    return servers


def _inherited(translation: Translation, server: str, key: str) -> list[Entry]:
    return translation.find(f"{server}.{key}") or translation.find(f"{ROOT}.{key}")


def _provider_of(translation: Translation, server: str) -> str:
    """Return the prefix of the keys that describe a resource server's provider."""
    entry = translation.get(f"{server}.oauth_provider_id")
    entry = entry or translation.get(f"{ROOT}.default_oauth_provider")
    if entry and not re.fullmatch(r"[\w-]+", entry.value):
        translation.reject(entry, "the name of one of auth_oauth2.oauth_providers")
        return ROOT
    return f"{ROOT}.oauth_providers.{entry.value}" if entry else ROOT


def _meaning(translation: Translation, server: str, server_id: Entry) -> object:
    """Return everything that determines which user and permissions a server's token stands for."""
    prefix = values(_inherited(translation, server, "scope_prefix")) or [f"{server_id.value}."]
    claims = [
        [(entry.word(-1), entry.value) for entry in _inherited(translation, server, key)]
        for key in _CLAIM_KEYS
    ]
    has_regexes = "regex" in values(_inherited(translation, server, "scope_pattern_syntax"))
    return _provider_of(translation, server), prefix, claims, has_regexes


def _translate_provider(translation: Translation, provider: str) -> bool:
    issuer = translation.get(f"{provider}.issuer")
    key_set = translation.get(f"{provider}.jwks_uri") or translation.get(f"{provider}.jwks_url")
    files = translation.find(f"{provider}.signing_keys.*")
    algorithms = translation.find(f"{provider}.algorithms.*")
    supported = [
        entry for entry in algorithms if entry.value in get_args(SigningAlgorithm.__value__)
    ]
    for entry in algorithms:
        if entry not in supported:
            translation.report(
                Verdict.UNSUPPORTED, "only public-key signatures are verified", entry
            )
    if not (issuer or key_set or files) or (algorithms and not supported):
        return False
    translation.copy(f"{SECTION}.issuer", issuer)
    _translate_discovery(translation, provider, issuer is not None)
    translation.copy(f"{SECTION}.jwks_uri", key_set)
    if files:
        keys = {entry.word(-1): translation.text(entry) for entry in files}
        translation.set(f"{SECTION}.signing_keys", keys, *files)
        if issuer and not key_set:
            reason = f"keys are not downloaded as well, unless you set {SECTION}.jwks_uri"
            translation.report(Verdict.WARNING, reason, issuer)
    default = translation.get(f"{provider}.default_key")
    comment = "" if default else "RabbitMQ refuses a token that has no key id."
    key_id = translation.text(default, NO_KEY)
    translation.set(f"{SECTION}.default_key", key_id, default, comment=comment)
    if supported:
        translation.set(f"{SECTION}.algorithms", values(supported), *supported)
    path = translation.get(f"{provider}.discovery_endpoint_path")
    parameters = translation.find(f"{provider}.discovery_endpoint_params.*")
    if issuer and (path or parameters):
        name = translation.text(path, ".well-known/openid-configuration").lstrip("/")
        query = urlencode({entry.word(-1): entry.value for entry in parameters})
        url = f"{issuer.value.rstrip('/')}/{name}?{query}".removesuffix("?")
        translation.set(f"{SECTION}.discovery_url", url, path, *parameters)
    unused = f"{provider}.(token|authorization|end_session)_endpoint {provider}.jwks_url"
    unused += f" {provider}.discovery_endpoint_path {provider}.discovery_endpoint_params.*"
    reason = "the provider's other URLs come from its discovery document"
    translation.report(Verdict.NO_EFFECT, reason, *translation.unhandled(unused))
    translate_client(translation, f"{provider}.https", SECTION)
    return True


def _translate_discovery(translation: Translation, provider: str, has_issuer: bool) -> None:
    """Translate the checks of the discovery document. One setting checks its issuer and `iss`."""
    check = next(iter(_inherited(translation, provider, "discovery.verify_issuer")), None)
    verifies = translation.boolean(check) and has_issuer
    comment = "RabbitMQ never checks the iss claim. Use true if the tokens name the issuer exactly."
    translation.set(f"{SECTION}.verify_iss", verifies, check, comment=comment)
    if verifies:
        translation.report(Verdict.WARNING, "a token's iss claim must name the issuer too", check)
    else:
        text = f"as in RabbitMQ, a token's issuer is not checked: see {SECTION}.verify_iss"
        translation.warn(text)
    for entry in _inherited(translation, provider, "discovery.verify_https_endpoints"):
        verdict = Verdict.NO_EFFECT if translation.boolean(entry) else Verdict.UNSUPPORTED
        translation.report(verdict, "the provider's URLs must always use HTTPS", entry)


def _judge_token_rules(translation: Translation, server: str) -> None:
    for entry in _inherited(translation, server, "require_exp"):
        verdict = Verdict.NO_EFFECT if translation.boolean(entry) else Verdict.UNSUPPORTED
        translation.report(verdict, "a token always needs the exp claim", entry)
    for entry in _inherited(translation, server, "scope_pattern_syntax"):
        # As a wildcard pattern, the regular expression `a*` would also match `admin`.
        verdict = Verdict.NO_EFFECT if entry.value == "wildcard" else Verdict.UNSAFE
        translation.report(verdict, "scopes are always read as patterns with wildcards", entry)


def _translate_claims(translation: Translation, server: str) -> None:
    for entry in _inherited(translation, server, "scope_prefix"):
        translation.copy(f"{SECTION}.scope_prefix", entry)
    extra, names, aliases = (_inherited(translation, server, key) for key in _CLAIM_KEYS)
    for entry in extra:
        translation.set(f"{SECTION}.additional_scopes_key", translation.text(entry).split(), entry)
    if names:
        translation.set(f"{SECTION}.preferred_username_claims", values(names), *names)
    scopes: dict[str, list[str]] = {}
    sources = []
    for entry in aliases:
        if entry.word(-2) == "scope_aliases":
            scopes[entry.word(-1)] = entry.value.split()
            sources.append(entry)
        elif entry.word(-1) == "alias" and (
            scope := translation.get(entry.key.removesuffix("alias") + "scope")
        ):
            scopes[entry.value] = scope.value.split()
            sources += [entry, scope]
    if scopes:
        translation.set(f"{SECTION}.scope_aliases", scopes, *sources)
    if server != ROOT:
        overridden = " ".join(f"{ROOT}.{key}" for key in ("scope_prefix", *_CLAIM_KEYS))
        unused = [each for each in translation.unhandled(overridden) if each not in aliases]
        translation.report(Verdict.NO_EFFECT, "the resource server overrides it", *unused)
    reason = "the claim authorization_details is ignored"
    translation.report(
        Verdict.UNSUPPORTED, reason, *_inherited(translation, server, "resource_server_type")
    )


def _translate_sign_on(translation: Translation, server_id: str) -> None:
    enabled = translation.get("management.oauth_enabled")
    client = translation.get("management.oauth_client_id")
    if translation.boolean(enabled) and client and f"{SECTION}.issuer" in translation.settings:
        translation.set(f"{SECTION}.client_id", translation.text(client), enabled, client)
        if scopes := translation.get("management.oauth_scopes"):
            translation.set(f"{SECTION}.client_scopes", scopes.value.split(), scopes)
        audiences = translation.find("management.oauth_\\w+_endpoint_params.audience")
        reason = "the web UI always requests the audience auth.oauth.resource_server_id"
        for entry in audiences:
            verdict = Verdict.NO_EFFECT if entry.value == server_id else Verdict.UNSUPPORTED
            translation.report(verdict, reason, entry)
