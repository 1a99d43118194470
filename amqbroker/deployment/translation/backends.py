"""Translates the chain of login back ends, and the settings of the HTTP back end.

A back end that cannot be reproduced exactly is left out, so that its users are refused.
"""

from typing import Final, NamedTuple

from amqbroker.deployment.translation.management import is_management_enabled
from amqbroker.deployment.translation.oauth import translate_oauth
from amqbroker.deployment.translation.state import Entry, Translation, Verdict
from amqbroker.deployment.translation.tls import translate_client

INTERNAL: Final = "internal"
HTTP: Final = "http"
OAUTH: Final = "oauth2"
CACHE: Final = "cache"

CACHE_MS_DEFAULT: Final = 15_000
TIMEOUT_MS_DEFAULT: Final = 15_000


class _Backend(NamedTuple):
    """A position in the chain: the back end that checks logins, and the one for permissions."""

    authentication: str
    authorization: str
    sources: list[Entry]
    is_cached: bool = False


def translate_backends(translation: Translation) -> set[str]:
    """Translate the back ends, and return the names of those that accept logins."""
    chain = _chain(translation, "auth_backends") or [_Backend(INTERNAL, INTERNAL, [])]
    usable: dict[str, _Backend] = {}
    for backend in reversed(chain):
        obstacle = _obstacle(translation, backend)
        if not obstacle:
            usable[backend.authentication] = backend
        elif backend.authentication in usable:
            reason = f"a later back end would give its users other permissions, because {obstacle}"
            translation.report(Verdict.UNSAFE, reason, backend.sources[0])
        else:
            reason = f"its users cannot log in, because {obstacle}"
            translation.report(Verdict.UNSUPPORTED, reason, *backend.sources)
    sources = [entry for backend in chain for entry in backend.sources]
    if OAUTH in usable and not translate_oauth(translation):
        reason = "no token is accepted without a resource server, keys and a public-key algorithm"
        translation.report(Verdict.UNSUPPORTED, reason, *usable.pop(OAUTH).sources)
    if HTTP in usable:
        _translate_http(translation, usable[HTTP].is_cached)
    if sources:
        translation.set("auth.internal_users", INTERNAL in usable, *sources)
    if not usable:
        translation.report(
            Verdict.INVALID, "nobody could log in: no supported back end is left", sources[0]
        )
    if INTERNAL in usable:
        _check_namesakes(translation, chain, usable)
    _check_api_chain(translation, set(usable))
    for name, keys in ((HTTP, "auth_http.**"), (OAUTH, "auth_oauth2.** management.oauth_\\w+")):
        if name not in usable:
            reason = f"the {name} back end is not used"
            translation.report(Verdict.NO_EFFECT, reason, *translation.unhandled(keys))
    reason = "only the HTTP back end has a cache"
    translation.report(Verdict.NO_EFFECT, reason, *translation.unhandled("auth_cache.**"))
    return set(usable)


def _chain(translation: Translation, prefix: str) -> list[_Backend]:
    entries = translation.find(f"{prefix}.[0-9]{{1,9}} {prefix}.[0-9]{{1,9}}.auth[nz]")
    numbers = sorted({entry.word(prefix.count(".") + 1) for entry in entries}, key=int)
    chain = []
    for number in numbers:
        backend = _backend(translation, f"{prefix}.{number}")
        if CACHE in backend[:2]:
            cached = _backend(translation, "auth_cache.cached_backend")
            backend = _Backend(
                cached.authentication
                if backend.authentication == CACHE
                else backend.authentication,
                cached.authorization if backend.authorization == CACHE else backend.authorization,
                backend.sources + cached.sources,
                is_cached=backend.authentication == backend.authorization,
            )
        chain.append(backend)
    return chain


def _backend(translation: Translation, key: str) -> _Backend:
    """Read one position. If it names only one of the two back ends, that one does both."""
    both, login, permissions = (translation.get(key + end) for end in ("", ".authn", ".authz"))
    if both and (login or permissions):
        translation.report(
            Verdict.INVALID, f"{key} already names this back end", login, permissions
        )
    sources = [entry for entry in (both, login, permissions) if entry]
    names = [entry.value.removeprefix("rabbit_auth_backend_") for entry in sources] or [INTERNAL]
    names = [OAUTH if name == "oauth" else name for name in names]
    return _Backend(names[0], names[-1], sources)


def _obstacle(translation: Translation, backend: _Backend) -> str:
    """Return why a back end cannot be used, or an empty string."""
    name = backend.authentication
    if name not in (INTERNAL, HTTP, OAUTH):
        return f"there is no back end {name!r}"
    if name != backend.authorization:
        return f"{name} logins cannot take their permissions from {backend.authorization!r}"
    for needed in (name, CACHE if backend.is_cached else name):
        plugin = f"rabbitmq_auth_backend_{needed}"
        if needed != INTERNAL and not translation.may_have_plugin(plugin):
            return f"the plugin {plugin} is not enabled"
    return ""


def _check_namesakes(
    translation: Translation, chain: list[_Backend], usable: dict[str, _Backend]
) -> None:
    """Report the back ends that can know an internal user's name, which only RabbitMQ asks."""
    first_internal = next(i for i, each in enumerate(chain) if each.authentication == INTERNAL)
    for backend in chain[:first_internal]:
        if backend.authentication != OAUTH and backend.authorization != INTERNAL:
            reason = (
                "internal users come first here, so a user who also exists in this back end would "
                "get the internal tags and permissions"
            )
            translation.report(Verdict.UNSAFE, reason, backend.sources[0])
    if HTTP in usable and usable[HTTP] not in chain[:first_internal]:
        reason = "the service is never asked about the name of an internal user"
        translation.report(Verdict.WARNING, reason, usable[HTTP].sources[0])


def _check_api_chain(translation: Translation, usable: set[str]) -> None:
    """Compare the separate chain of RabbitMQ's HTTP API with the only chain that exists here."""
    chain = _chain(translation, "http_dispatch.auth_backends")
    if not chain or not is_management_enabled(translation):
        return
    sources = [entry for backend in chain for entry in backend.sources]
    names = {each.authentication for each in chain if not _obstacle(translation, each)}
    if extra := usable - names:
        reason = f"the HTTP API would also admit the users of: {', '.join(sorted(extra))}"
        translation.report(Verdict.UNSAFE, reason, sources[0])
    is_same = names == usable and len(names) == len(chain)
    translation.report(
        Verdict.NO_EFFECT if is_same else Verdict.UNSUPPORTED,
        "the HTTP API uses the same back ends as AMQP",
        *translation.unhandled("http_dispatch.auth_backends.**"),
    )


def _translate_http(translation: Translation, is_cached: bool) -> None:
    for kind in ("user", "vhost", "resource", "topic"):
        entry = translation.get(f"auth_http.{kind}_path")
        url = translation.text(entry, f"http://localhost:8000/auth/{kind}")
        translation.set(f"auth.http.{kind}_path", url, entry)
        if entry is None:
            translation.warn(f"auth_http.{kind}_path is not set, so RabbitMQ's default is {url}")
    method = translation.get("auth_http.http_method")
    translation.set("auth.http.method", translation.choice(method, ("get", "post"), "get"), method)
    timeout = translation.get("auth_http.request_timeout")
    timeout_ms = translation.integer(timeout, TIMEOUT_MS_DEFAULT, 1)
    translation.set("auth.http.timeout_s", min(-(-timeout_ms // 1000), 600), timeout)
    translation.report(
        Verdict.NO_EFFECT,
        "auth.http.timeout_s includes the time to connect",
        translation.get("auth_http.connection_timeout"),
    )
    if is_cached:
        lifetime = translation.get("auth_cache.cache_ttl")
        seconds = translation.integer(lifetime, CACHE_MS_DEFAULT) // 1000
        translation.set("auth.http.cache_s", min(seconds, 86_400), lifetime)
        reason = "refusals are cached for at most 5 seconds"
        translation.report(Verdict.NO_EFFECT, reason, translation.get("auth_cache.cache_refusals"))
    else:
        comment = "Without the cache back end, RabbitMQ asks the service about every login."
        translation.set("auth.http.cache_s", 0, comment=comment)
    translate_client(translation, "auth_http.ssl_options", "auth.http")
