"""Converts the terms of advanced.config, or of the older rabbitmq.config, to entries.

A term that rabbitmq.conf can also express gets the key that it has there. Any other keeps its
Erlang name, `application.name`, which remainder.py judges.
"""

import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import quote

from amqbroker.deployment.translation.erlang_terms import Term, TermError
from amqbroker.deployment.translation.state import ALIASES, Entry, Translation, Verdict, key_pattern

_SAME_NAME: Final = key_pattern(
    "rabbit.(auth_backends|auth_mechanisms|loopback_users|ssl_options|ssl_cert_login_from)"
    " rabbit.default_(user|pass|vhost|user_tags|permissions|queue_type) rabbit.load_definitions"
    " rabbit.(heartbeat|frame_max|channel_max|connection_max|max_message_size|consumer_timeout)"
    " rabbit.(handshake_timeout|ssl_handshake_timeout|tcp_listen_options|proxy_protocol)"
    " rabbit.(vm_memory_high_watermark|vm_memory_high_watermark_paging_ratio|disk_free_limit)"
    " rabbit.(cluster_name|cluster_partition_handling|collect_statistics|hipe_compile)"
    " rabbit.(collect_statistics_interval|reverse_dns_lookups|queue_master_locator)"
    " rabbit.total_memory_available_override_value"
)
_RENAMED: Final = {
    "rabbit.tcp_listeners": "listeners.tcp",
    "rabbit.ssl_listeners": "listeners.ssl",
    "rabbit.cluster_nodes": "cluster_formation.classic_config.nodes",
    "rabbitmq_management.listener": "management.listener",
    "rabbitmq_management.tcp_config": "management.tcp",
    "rabbitmq_management.ssl_config": "management.ssl",
    "rabbitmq_management.load_definitions": "management.load_definitions",
    "rabbitmq_management.rates_mode": "management.rates_mode",
    "rabbitmq_management.path_prefix": "management.path_prefix",
    "rabbitmq_prometheus.tcp_config": "prometheus.tcp",
    "rabbitmq_prometheus.return_per_object_metrics": "prometheus.return_per_object_metrics",
    "rabbitmq_auth_backend_cache.cached_backend": "auth_cache.cached_backend",
    "rabbitmq_auth_backend_cache.cache_ttl": "auth_cache.cache_ttl",
    "rabbitmq_auth_backend_oauth2.extra_scopes_source": "auth_oauth2.additional_scopes_key",
    **{
        f"rabbitmq_auth_backend_oauth2.{name}": f"auth_oauth2.{name}"
        for name in (
            *("issuer", "jwks_uri", "resource_server_id", "verify_aud"),
            *("scope_prefix", "scope_aliases", "preferred_username_claims"),
        )
    },
    **{
        f"rabbitmq_auth_backend_http.{name}": f"auth_http.{name}"
        for name in ("http_method", "user_path", "vhost_path", "resource_path", "topic_path")
    },
}


def add_terms(translation: Translation, file: str, applications: tuple[Term, ...]) -> None:
    """Add the settings of each application, which override rabbitmq.conf. Raises TermError."""
    for application in applications:
        if not application.is_pair() or application.items[1].bracket != "[":
            raise TermError(application.line, "expected {application, [settings]}")
        for setting in application.items[1].items:
            if not setting.is_pair():
                raise TermError(setting.line, "expected {name, value}")
            name, value = setting.items
            path, where = f"{application.items[0].text}.{name.text}", f"{file}:{setting.line}"
            key = name.text if _SAME_NAME.fullmatch(path) else _RENAMED.get(path)
            if key is None:
                is_local = value.is_pair() and value.items[0].text == "false"
                # The default prefetch is {IsGlobal, Count}. No other value here is used.
                translation.add(Entry(path, value.items[1].text if is_local else "", where))
                continue
            converted = list(_convert(key, value))
            for replaced in translation.find(f"{key} {key}.**"):
                translation.report(Verdict.NO_EFFECT, f"overridden by {where}", replaced)
                del translation.entries[ALIASES.get(replaced.key, replaced.key)]
            for each_key, term in converted:
                translation.add(Entry(each_key, term.text, f"{file}:{term.line}"))


def _convert(key: str, term: Term) -> Iterator[tuple[str, Term]]:
    """Yield the keys and scalar values that rabbitmq.conf uses for a term."""
    if key in ("vm_memory_high_watermark", "disk_free_limit"):
        is_relative = term.is_pair() == (key == "disk_free_limit")
        amount = term.items[1] if term.is_pair() else term
        yield from _flatten(f"{key}.{'relative' if is_relative else 'absolute'}", amount)
    elif key in ("loopback_users", "default_user_tags") and term.items:
        for item in term.items:
            yield f"{key}.{_word(item)}", Term(item.line, text="true")
    elif key == "auth_oauth2.scope_aliases" and term.bracket == "#{":
        for alias, scopes in zip(term.items[::2], term.items[1::2], strict=False):
            # Whitespace would separate scopes, and a scope's patterns may be percent-encoded.
            items = map(_scalar, scopes.items or [scopes])
            text = " ".join(re.sub(r"\s", lambda space: quote(space[0]), each) for each in items)
            yield f"{key}.{_word(alias)}", Term(alias.line, text=text)
    elif key == "default_permissions" and len(term.items) == 3:
        # The same order in which RabbitMQ lists the keys of rabbitmq.conf (see users.py).
        for name, item in zip(("configure", "read", "write"), term.items, strict=True):
            yield from _flatten(f"{key}.{name}", item)
    elif key.startswith("listeners.") and term.items:
        for number, item in enumerate(term.items, 1):
            parts = item.items if item.is_pair() else (item,)
            yield f"{key}.{number}", Term(item.line, text=":".join(map(_scalar, parts)))
    elif key == "auth_backends" and term.items:
        for number, item in enumerate(term.items, 1):
            yield from _backend(f"{key}.{number}", item)
    elif key == "auth_cache.cached_backend":
        yield from _backend(key, term)
    elif key.startswith("cluster_formation.") and term.bracket == "{" and term.items:
        yield from _flatten(key, term.items[0])
    else:
        yield from _flatten(key, term)


def _backend(key: str, term: Term) -> Iterator[tuple[str, Term]]:
    if term.is_pair():
        yield from _flatten(f"{key}.authn", term.items[0])
        yield from _flatten(f"{key}.authz", term.items[1])
    else:
        yield from _flatten(key, term)


def _flatten(key: str, term: Term) -> Iterator[tuple[str, Term]]:
    if not term.bracket:
        yield key, term
    elif not term.items:
        yield key, Term(term.line, text="none")
    elif term.bracket == "{" and all(item.text.isdigit() for item in term.items):
        yield key, Term(term.line, text=".".join(item.text for item in term.items))  # an address
    elif not term.is_pair():
        for number, item in enumerate(term.items, 1):
            yield from _flatten(key if item.is_pair() else f"{key}.{number}", item)
    elif term.items[0].text == "encrypted":
        yield key, Term(term.line, text="encrypted:")
    else:
        yield from _flatten(f"{key}.{term.items[0].text}", term.items[1])


def _word(term: Term) -> str:
    """Return a name as one part of a key."""
    return _scalar(term).replace(".", "\\.")


def _scalar(term: Term) -> str:
    if term.bracket:
        raise TermError(term.line, "expected a string or a number")
    return term.text
