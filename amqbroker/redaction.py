"""Redacts passwords and other secrets in reports, settings listings and error messages."""

from __future__ import annotations

import re
from typing import Final

HIDDEN: Final = "***"
SECRETS: Final = ("password", "password_hash", "key_password", "secret")

# Match up to the last @ of a URL, because passwords are not always percent-encoded.
_IN_URL: Final = re.compile(r"""(://[^\s:@/"']*:)[^\s"']*@""")
# Matches `"password": "..."` in JSON and `&password=...` in a URL. A setting's path, as in
# `cluster.secret: `, is followed by an error message instead of a secret, and is not matched.
_BY_NAME: Final = re.compile(
    r"""(?:(?<!\.)|(?!\w+: ))((?:password(?:_hash)?|\bsecret)["']?\s*[:=]\s*["']?)[^\s"'&,}]+"""
)


def without_secrets(value: object) -> object:
    """Return a copy of a JSON value with passwords and password hashes replaced by `***`.

    This includes passwords in URLs such as `amqp://user:password@host`.
    """
    if isinstance(value, str):
        return text_without_secrets(value)
    if isinstance(value, dict):
        return {
            name: HIDDEN if name in SECRETS and item else without_secrets(item)
            for name, item in value.items()
        }
    if isinstance(value, list | tuple):
        return [without_secrets(item) for item in value]
    return value


def text_without_secrets(text: str) -> str:
    """Redact the secrets in a string that may contain URLs or JSON."""
    return _BY_NAME.sub(rf"\1{HIDDEN}", _IN_URL.sub(rf"\1{HIDDEN}@", text))
