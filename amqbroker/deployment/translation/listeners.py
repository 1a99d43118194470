"""Translates the AMQP listeners and the SASL mechanisms that they offer."""

from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final

from amqbroker.auth.certificates import ALL_COMMON_NAMES, COMMON_NAME
from amqbroker.config.model import DEFAULT_PORT, EXTERNAL, Listener, Tls
from amqbroker.deployment.translation.state import Entry, Translation, Verdict, values
from amqbroker.deployment.translation.tls import translate_identity

PORT_MAX: Final = 65_535
ALL_INTERFACES: Final = "RabbitMQ listens on all interfaces unless it is given an address."

_PASSWORD_MECHANISMS: Final[tuple[str, ...]] = Tls().mechanisms
_NAME_SOURCES: Final = (
    "distinguished_name",
    "common_name",
    "subject_alternative_name",
    "subject_alt_name",
)


def addresses(host: str, port: int) -> list[str]:
    """Return the addresses that RabbitMQ binds for an IP address, which may be empty.

    Raises ValueError. RabbitMQ's IPv6 wildcard socket also accepts IPv4, and amqbroker's does not.
    """
    name = str(ip_address(host.strip("[]") or "::"))
    return [str(Listener(each, port)) for each in (("0.0.0.0", "::") if name == "::" else (name,))]


def translate_listeners(translation: Translation) -> bool:
    """Translate the listeners, and return whether one of them uses TLS."""
    listed = sorted(translation.find("auth_mechanisms.*"))
    for entry in listed:
        if entry.value not in (*_PASSWORD_MECHANISMS, EXTERNAL):
            reason = "only PLAIN, AMQPLAIN and EXTERNAL are offered"
            translation.report(Verdict.UNSUPPORTED, reason, entry)
    mechanisms = values(listed) or list(_PASSWORD_MECHANISMS)
    passwords = [each for each in mechanisms if each in _PASSWORD_MECHANISMS]
    plain, sources = _addresses_of(translation, "listeners.tcp")
    if not sources:
        plain, sources = _default_addresses(translation)
    if plain and not passwords:
        translation.warn("no listener without TLS is opened, because passwords are not accepted")
    _set_listeners(translation, "listeners", plain, passwords, [*sources, *listed])
    secure, sources = _addresses_of(translation, "listeners.ssl")
    if not secure:
        unused = translation.find("ssl_options ssl_options.** ssl_cert_login_\\w+")
        translation.report(Verdict.NO_EFFECT, "there is no TLS listener", *sources, *unused)
        return False
    verification = translate_identity(translation, "ssl_options", "tls", sources[0])
    usable = [*passwords, *_certificate_logins(translation, listed, verification)]
    offered = [each for each in mechanisms if each in usable]
    if offered == [EXTERNAL] and verification == "optional":
        setting = translation.settings["tls.client_certificates"]
        comment = "Only clients with a certificate can log in."
        translation.set("tls.client_certificates", "required", *setting.sources, comment=comment)
    if not offered:
        translation.warn("no TLS listener is opened, because none of its mechanisms can be used")
    _set_listeners(translation, "tls_listeners", secure, offered, [*sources, *listed])
    return True


def _addresses_of(translation: Translation, prefix: str) -> tuple[list[str], list[Entry]]:
    entries = translation.find(f"{prefix}.*")
    if none := translation.get(prefix):
        translation.choice(none, ("none",), "none")
        translation.report(Verdict.NO_EFFECT, f"overridden by {none.where}", *entries)
        return [], [none]
    sockets = [entry for entry in entries if entry.value.startswith(("unix:", "local:"))]
    translation.report(Verdict.UNSUPPORTED, "AMQP is not served on Unix sockets", *sockets)
    return parse_addresses(translation, [x for x in entries if x not in sockets]), entries


def _default_addresses(translation: Translation) -> tuple[list[str], list[Entry]]:
    host, port = translation.get("RABBITMQ_NODE_IP_ADDRESS"), translation.get("RABBITMQ_NODE_PORT")
    number = translation.integer(port, DEFAULT_PORT, 1, PORT_MAX)
    sources = [entry for entry in (host, port) if entry]
    if host is None or host.value == "auto":
        return addresses("", number), sources
    name = "127.0.0.1" if host.value == "localhost" else host.value
    return parse_addresses(translation, [host._replace(value=f"{name}:{number}")]), sources


def parse_addresses(
    translation: Translation, entries: Iterable[Entry], default_host: str = ""
) -> list[str]:
    """Return the addresses of entries whose value is `PORT` or `IP:PORT`."""
    found = []
    for entry in entries:
        host, _, port = entry.value.rpartition(":")
        try:
            if not 0 < int(port) <= PORT_MAX:
                raise ValueError(port)
            found += addresses(host or default_host, int(port))
        except ValueError:
            translation.reject(entry, "a port, or an IP address and a port")
    return list(dict.fromkeys(found))


def _set_listeners(
    translation: Translation,
    path: str,
    bound: list[str],
    mechanisms: list[str],
    sources: list[Entry],
) -> None:
    options: dict[str, object] = {}
    if tuple(mechanisms) != _PASSWORD_MECHANISMS:
        options["mechanisms"] = mechanisms
    proxy = translation.get("proxy_protocol")
    if translation.boolean(proxy):
        options["proxy_protocol"] = ["0.0.0.0/0", "::/0"]
        reason = "as in RabbitMQ, any host may claim any address: list only the load balancers"
        translation.report(Verdict.WARNING, reason, proxy)
    listeners = [{"address": each, **options} if options else each for each in bound]
    comment = ALL_INTERFACES if any(each.startswith("[::]") for each in bound) else ""
    translation.set(path, listeners if mechanisms else [], *sources, proxy, comment=comment)


def _certificate_logins(
    translation: Translation, listed: list[Entry], verification: str
) -> list[str]:
    """Translate the source of a certificate's user name. Return [EXTERNAL] if that can be used."""
    external = [entry for entry in listed if entry.value == EXTERNAL]
    source, kind, index = keys = [
        translation.get(f"ssl_cert_login_{name}") for name in ("from", "san_type", "san_index")
    ]
    obstacle = ""
    if not external:
        obstacle = "auth_mechanisms does not include EXTERNAL"
    elif not translation.may_have_plugin("rabbitmq_auth_mechanism_ssl"):
        obstacle = "the plugin rabbitmq_auth_mechanism_ssl is not enabled"
    elif verification == "none":
        obstacle = "ssl_options.verify is not verify_peer"
    if obstacle:
        translation.report(Verdict.NO_EFFECT, obstacle, *external, *keys)
        return []
    name = translation.choice(source, _NAME_SOURCES, "distinguished_name")
    if name.startswith("subject_alt"):
        name = translation.choice(kind, ("dns", "email", "uri", "ip", "other_name"), "dns")
        is_first = translation.integer(index, 0) == 0
        if name in ("ip", "other_name") or not is_first:
            reason = "EXTERNAL is off: only the first dns, email or uri name can identify a user"
            translation.report(Verdict.UNSUPPORTED, reason, *keys)
            return []
    translation.set(
        "tls.certificate_name", ALL_COMMON_NAMES if name == COMMON_NAME else name, *keys
    )
    return [EXTERNAL]
