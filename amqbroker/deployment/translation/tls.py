"""Translates the TLS options of the AMQP and HTTPS listeners."""

import re
import ssl
from typing import Final

from amqbroker.config.model import INTERMEDIATES_MAX
from amqbroker.deployment.translation.state import Entry, Setting, Translation, Verdict, values

# The longest chain of intermediate certificates that Erlang accepts by default.
DEPTH_DEFAULT: Final = 10

_VERSIONS: Final = ("sslv3", "tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3")
_TLS_13_CIPHER: Final = re.compile(r"TLS_(AES|CHACHA20)_\w+")
# Options without a counterpart that do not change who can connect.
_TUNING: Final = (
    "(honor_cipher_order|honor_ecc_order|client_renegotiation|secure_renegotiate|reuse_sessions"
    "|log_alert|log_level|bypass_pem_cache|dh|dhfile)"
)


def translate_identity(translation: Translation, prefix: str, section: str, listener: Entry) -> str:
    """Translate a listener's certificate and its check of clients, and return that check.

    `prefix` starts RabbitMQ's keys, and `section` amqbroker's. The result is a value of
    `client_certificates`.
    """
    if translation.get(f"{prefix}.certfile") is None:
        reason = f"a TLS listener needs {prefix}.certfile"
        translation.report(Verdict.INVALID, reason, listener)
    for key, name in (
        ("certfile", "certificate"),
        ("keyfile", "key"),
        ("password", "key_password"),
    ):
        translation.copy(f"{section}.{name}", translation.get(f"{prefix}.{key}"))
    if authorities := translation.get(f"{prefix}.cacertfile"):
        translation.copy(f"{section}.ca_certificates", authorities)
        translation.set("tls.complete_chains", True)
    translation.report(
        Verdict.NO_EFFECT, "OpenSSL's defaults apply", *translation.find(f"{prefix}.{_TUNING}")
    )
    return _translate_verification(translation, prefix, section)


def _translate_verification(translation: Translation, prefix: str, section: str) -> str:
    verify = translation.get(f"{prefix}.verify")
    require = translation.get(f"{prefix}.fail_if_no_peer_cert")
    depth, revocation = translation.get(f"{prefix}.depth"), translation.get(f"{prefix}.crl_check")
    sources = translation.find(f"{prefix}.crl_sources.**")
    if translation.choice(verify, ("verify_peer", "verify_none"), "verify_none") == "verify_none":
        if translation.boolean(require):
            reason = f"{prefix}.verify is not verify_peer, so no client would need a certificate"
            translation.report(Verdict.UNSAFE, reason, require)
        reason = "client certificates are not requested"
        translation.report(Verdict.NO_EFFECT, reason, depth, revocation, *sources)
        translation.set(f"{section}.client_certificates", "none", verify, require)
        return "none"
    if translation.get(f"{prefix}.cacertfile") is None:
        translation.report(Verdict.INVALID, f"verify_peer needs {prefix}.cacertfile", verify)
    _limit_depth(translation, depth)
    if revocation is not None and revocation.value != "false":
        reason = "revocation lists are not checked, so a revoked certificate would be accepted"
        translation.report(Verdict.UNSAFE, reason, revocation)
    else:
        translation.report(Verdict.NO_EFFECT, "revocation lists are not checked", revocation)
    translation.report(Verdict.NO_EFFECT, "revocation lists are not checked", *sources)
    # Since Erlang 26, verify_peer requires a certificate by default.
    mode = "required" if translation.boolean(require, default=True) else "optional"
    translation.set(f"{section}.client_certificates", mode, verify, require)
    return mode


def _limit_depth(translation: Translation, depth: Entry | None) -> None:
    """Translate the limit on a client's chain. All listeners share it, so the lowest applies."""
    path = "tls.intermediates_max"
    earlier = translation.settings.get(path, Setting(INTERMEDIATES_MAX, (), ""))
    assert isinstance(earlier.value, int), earlier
    limit = min(translation.integer(depth, DEPTH_DEFAULT), earlier.value)
    translation.set(path, limit, *earlier.sources, depth)


def translate_protocols(translation: Translation, prefixes: list[str]) -> None:
    """Translate the versions and ciphers. All listeners share them, so the strictest apply."""
    version_sources: list[Entry] = []
    cipher_sources: list[Entry] = []
    allowed: list[str] | None = None
    needs_13 = False
    for prefix in prefixes:
        versions = translation.find(f"{prefix}.versions.*")
        version_sources += versions
        needs_13 |= _allows_only_13(translation, versions)
        if ciphers := translation.find(f"{prefix}.ciphers.*"):
            cipher_sources += ciphers
            names = _openssl_names(translation, ciphers)
            allowed = [name for name in names if allowed is None or name in allowed]
    if allowed:
        translation.set("tls.ciphers", ":".join(allowed), *cipher_sources)
    elif allowed is not None:
        needs_13 = True
        version_sources += cipher_sources
    if version_sources:
        comment = "This section applies to AMQP and HTTPS." if len(prefixes) > 1 else ""
        minimum = "1.3" if needs_13 else "1.2"
        translation.set("tls.version_min", minimum, *version_sources, comment=comment)


def _allows_only_13(translation: Translation, versions: list[Entry]) -> bool:
    for entry in versions:
        if translation.choice(entry, _VERSIONS, "tlsv1.2") in _VERSIONS[:3]:
            translation.report(Verdict.UNSUPPORTED, "clients need TLS 1.2 or later", entry)
    names = values(versions)
    if names and "tlsv1.3" not in names:
        translation.report(Verdict.WARNING, "TLS 1.3 is accepted too", versions[-1])
    return "tlsv1.3" in names and "tlsv1.2" not in names


def _openssl_names(translation: Translation, ciphers: list[Entry]) -> list[str]:
    """Return OpenSSL's names for the TLS 1.2 ciphers, which may also have their IANA names."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers("ALL:!aNULL")
    known = {_normalized(each["name"]): each["name"] for each in context.get_ciphers()}
    names = []
    for entry in ciphers:
        if _TLS_13_CIPHER.fullmatch(entry.value):
            translation.report(Verdict.NO_EFFECT, "TLS 1.3 uses OpenSSL's ciphers", entry)
        elif name := known.get(_normalized(entry.value)):
            names.append(name)
        else:
            translation.report(Verdict.UNSUPPORTED, "OpenSSL does not offer this cipher", entry)
    return names


def _normalized(cipher: str) -> str:
    return re.sub(r"^TLS_(RSA_)?|WITH|CBC|(?<=POLY1305)_SHA256|[-_]", "", cipher)


def translate_client(translation: Translation, prefix: str, section: str) -> None:
    """Translate the options with which RabbitMQ connects to a login service."""
    translation.copy(f"{section}.ca_certificates", translation.get(f"{prefix}.cacertfile"))
    for entry in translation.find(f"{prefix}.(verify|peer_verification|hostname_verification)"):
        verdict = Verdict.UNSUPPORTED if entry.value.endswith("none") else Verdict.NO_EFFECT
        translation.report(verdict, "the server's certificate is always verified", entry)
    revocation = translation.get(f"{prefix}.crl_check")
    is_checked = revocation is not None and revocation.value != "false"
    verdict = Verdict.UNSAFE if is_checked else Verdict.NO_EFFECT
    translation.report(verdict, "revocation lists are not checked", revocation)
    identity = translation.find(f"{prefix}.(certfile|keyfile|password|cert|sni) {prefix}.key.*")
    reason = "the broker sends neither a client certificate nor another server name"
    translation.report(Verdict.UNSUPPORTED, reason, *identity)
    tuning = f"{prefix}.{_TUNING} {prefix}.(depth|fail_if_no_peer_cert) {prefix}.versions.*"
    translation.report(Verdict.NO_EFFECT, "OpenSSL's defaults apply", *translation.find(tuning))
