"""Hides passwords and other secrets in reports, lists of settings and error messages."""

from __future__ import annotations

import re
from typing import Final

HIDDEN: Final = "***"
SECRETS: Final = ("password", "password_hash", "key_password", "secret")

# Up to the last @ of an address: passwords are not always encoded as they should be.
_IN_ADDRESS: Final = re.compile(r"""(://[^\s:@/"']*:)[^\s"']*@""")
# `"password": "..."` in JSON, `&password=...` at the end of an address. Behind a setting's path, as
# in `cluster.secret: `, comes a message about it.
_BY_NAME: Final = re.compile(
    r"""(?:(?<!\.)|(?!\w+: ))((?:password(?:_hash)?|\bsecret)["']?\s*[:=]\s*["']?)[^\s"'&,}]+"""
)


def without_secrets(value: object) -> object:
    """A value of JSON's kinds, with `***` for passwords, their hashes, and passwords in addresses
    such as `amqp://user:password@host`."""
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
    """The same for a text that may have such addresses, or JSON, in it."""
    return _BY_NAME.sub(rf"\1{HIDDEN}", _IN_ADDRESS.sub(rf"\1{HIDDEN}@", text))
