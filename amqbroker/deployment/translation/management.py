"""Translates the listeners of the management and Prometheus plugins."""

from typing import Final

from amqbroker.config.model import DEFAULT_HTTP_PORT, DEFAULT_METRICS_PORT
from amqbroker.deployment.translation.listeners import PORT_MAX, addresses, parse_addresses
from amqbroker.deployment.translation.state import Entry, Translation, Verdict
from amqbroker.deployment.translation.tls import translate_identity

HTTPS_PORT: Final = 15_671
MANAGEMENT_KEYS: Final = "management.** http_dispatch.**"
# The keys of the listeners that RabbitMQ opens beside its usual ones, by setting.
_ADDITIONAL_LISTENERS: Final = {
    "management.listeners": "management.listeners.tcp.*",
    "management.tls_listeners": "management.listeners.ssl.*",
    "management.metrics_listeners": "prometheus.listeners.tcp.*",
}


def is_management_enabled(translation: Translation) -> bool:
    """Return whether RabbitMQ serves the HTTP API. Other plugins can enable it implicitly."""
    if translation.plugins is None:
        return bool(translation.find("management.**"))
    return any(
        name.endswith("_management") or name in ("rabbitmq_top", "rabbitmq_tracing")
        for name in translation.plugins
    )


def translate_management(translation: Translation, accepts_tokens: bool) -> list[str]:
    """Translate the HTTP API's listeners. Return the prefixes of the TLS options that are used."""
    no_passwords = translation.get("management.disable_basic_auth")
    obstacle = ""
    if not is_management_enabled(translation):
        obstacle = "the management plugin is not enabled"
    elif translation.boolean(no_passwords) and not accepts_tokens:
        obstacle = "the HTTP API is off, because it accepts neither passwords nor tokens"
        translation.report(Verdict.WARNING, obstacle, no_passwords)
    if obstacle:
        translation.set("management.listeners", [], comment=f"Empty, as {obstacle}.")
        translation.report(Verdict.NO_EFFECT, obstacle, *translation.unhandled(MANAGEMENT_KEYS))
        return []
    if no_passwords:
        translation.set(
            "management.basic_auth", not translation.boolean(no_passwords), no_passwords
        )
    tcp, legacy, tls = (
        bool(translation.find(f"management.{name}.**")) for name in ("tcp", "listener", "ssl")
    )
    legacy_tls = translation.get("management.listener.ssl")
    is_legacy_secure = translation.boolean(legacy_tls)
    if tls and legacy and (tcp or is_legacy_secure):
        reason = "management.ssl takes the place of this listener"
        translation.report(Verdict.UNSUPPORTED, reason, *translation.find("management.listener.**"))
        legacy = is_legacy_secure = False
    plain = ["management.tcp"] if tcp or not (legacy or tls) else []
    if legacy and not is_legacy_secure:
        plain.append("management.listener")
        unused = translation.find("management.listener.ssl management.listener.ssl_opts.**")
        translation.report(Verdict.NO_EFFECT, "this listener does not use TLS", *unused)
    _set_listeners(translation, "management.listeners", plain, DEFAULT_HTTP_PORT)
    if tls:
        _set_listeners(translation, "management.tls_listeners", ["management.ssl"], HTTPS_PORT)
    elif is_legacy_secure:
        path = "management.tls_listeners"
        _set_listeners(translation, path, ["management.listener"], DEFAULT_HTTP_PORT, legacy_tls)
    else:
        return []
    options = "management.ssl" if tls else "management.listener.ssl_opts"
    listener = translation.find("management.ssl.**" if tls else "management.listener.ssl")[0]
    translate_identity(translation, options, "management.tls", listener)
    return [options]


def translate_metrics(translation: Translation) -> None:
    """Translate the listener for Prometheus, which here has neither TLS nor authentication."""
    path = "management.metrics_listeners"
    keys = translation.find("prometheus.**")
    if translation.plugins is None:
        is_enabled = bool(keys)
    else:
        is_enabled = any(name.endswith("_prometheus") for name in translation.plugins)
    if not is_enabled:
        reason = "the Prometheus plugin is not enabled"
        translation.set(path, [], comment=f"Empty, as {reason}.")
        translation.report(Verdict.NO_EFFECT, reason, *keys)
        return
    if entry := translation.get("prometheus.return_per_object_metrics"):
        translation.set("management.metrics_per_object", translation.boolean(entry), entry)
    secure = translation.find("prometheus.ssl.** prometheus.listeners.ssl.*")
    translation.report(Verdict.UNSUPPORTED, "the metrics listener cannot use TLS", *secure)
    login = translation.get("prometheus.authentication.enabled")
    none = translation.get("prometheus.tcp.listener")
    usual = translation.find("prometheus.tcp.(ip|port|listener)")
    if translation.boolean(login):
        reason = "the metrics listener is off, because it cannot require a login"
        translation.report(Verdict.UNSUPPORTED, reason, login)
        translation.set(path, [], login, *usual, *translation.find(_ADDITIONAL_LISTENERS[path]))
    elif translation.choice(none, ("none",), "") == "none":
        _set_listeners(translation, path, [], DEFAULT_METRICS_PORT, login, *usual)
    else:
        _set_listeners(translation, path, ["prometheus.tcp"], DEFAULT_METRICS_PORT, login)


def _set_listeners(
    translation: Translation,
    path: str,
    prefixes: list[str],
    default_port: int,
    *causes: Entry | None,
) -> None:
    bound: list[str] = []
    additional = translation.find(_ADDITIONAL_LISTENERS[path])
    sources = list(causes)
    for prefix in prefixes:
        host, port = translation.get(f"{prefix}.ip"), translation.get(f"{prefix}.port")
        sources += [host, port]
        number = translation.integer(port, default_port, 1, PORT_MAX)
        try:
            bound += addresses(host.value if host else "0.0.0.0", number)
        except ValueError:
            assert host is not None
            translation.reject(host, "an IP address")
    bound += parse_addresses(translation, additional, "0.0.0.0")
    comment = "" if bound or sources else "Empty, as RabbitMQ serves only HTTPS."
    translation.set(path, list(dict.fromkeys(bound)), *sources, *additional, comment=comment)
