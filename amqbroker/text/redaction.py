"""Redacts passwords and other secrets in reports, settings listings and error messages."""

import re
from typing import Final

HIDDEN: Final = "***"
SECRET_FIELDS: Final = ("password", "password_hash", "key_password", "secret", "previous_secret")

# Matches `://user:` and the remainder of a URL. `_hide_url_password` looks for the @, because
# requiring it in the pattern would cause quadratic backtracking.
_URL_LOGIN: Final = re.compile(r"""(://[^\s:@/"']*:)([^\s"']*)""")
# Matches `"password": "..."` in JSON and `&password=...` in a URL. It does not match a setting's
# path such as `cluster.secret: `, because the text after that is an error message.
_NAMED_SECRET: Final = re.compile(
    r"(?:(?<!\.)|(?!(?:password(?:_hash)?|(?:previous_)?secret): ))"
    r"""((?:password(?:_hash)?|\b(?:previous_)?secret)["']?\s*[:=]\s*["']?)[^\s"'&,}]+"""
)
# Matches the query of an HTTP URL, and a user without a password. Either may be a token. An error
# of urllib3 names only the path and the query, after `url: `.
_URL_QUERY: Final = re.compile(
    r"""((?:https?://|url: /)[^\s?"']{0,2048}\?)[^\s"'\\]*[^\s"'\\:,.)]"""
)
_URL_USER: Final = re.compile(r"""(https?://)[^\s:@/"']+@""")
# These match the same two passwords in a string that is a single AMQP URI. The end of the URI is
# known, so the passwords may contain quotes and spaces.
_AMQP_LOGIN_PASSWORD: Final = re.compile(r"(?s)(^amqps?://[^:/]*:).*(?=@)")
_AMQP_KEY_PASSWORD: Final = re.compile(r"([?&]password=)[^&]*")

# Matches the password, with any quotes and spaces, of a URI that is a name or is quoted as one.
# An error's text may be cut off before the @.
_QUOTED_AMQP_URL: Final = re.compile(
    r"((?:^|')amqps?://[^:/']*:)(?:[^@]{0,255}(?:@[^'\s]{0,255})?(?=@)|[^@']{0,255}(?=\.\.\.))"
)


def without_secrets(value: object) -> object:
    """Return a copy of a JSON value with passwords and password hashes replaced by `***`.

    This includes passwords in URLs such as `amqp://user:password@host`.
    """
    if isinstance(value, str):
        if value.startswith(("amqp://", "amqps://")):
            # Hide the key's password first, because an @ in it would seem to end the login.
            address, mark, query = value.partition("?")
            options = _AMQP_KEY_PASSWORD.sub(rf"\1{HIDDEN}", mark + query)
            return _AMQP_LOGIN_PASSWORD.sub(rf"\1{HIDDEN}", address + options)
        return text_without_secrets(value)
    if isinstance(value, dict):
        return {
            name: HIDDEN if name in SECRET_FIELDS and item else without_secrets(item)
            for name, item in value.items()
        }
    if isinstance(value, list | tuple):
        return [without_secrets(item) for item in value]
    return value


def text_without_secrets(text: str) -> str:
    """Redact the secrets in a string that may contain URLs or JSON."""
    return _NAMED_SECRET.sub(rf"\1{HIDDEN}", without_url_credentials(text))


def without_url_passwords(text: str) -> str:
    """Redact only URLs, and so leave a name such as `reset-password:mail` intact."""
    return _QUOTED_AMQP_URL.sub(rf"\1{HIDDEN}", without_url_credentials(text))


def without_url_credentials(text: str) -> str:
    """Redact the passwords in URLs, and the parts of HTTP URLs that may be tokens."""
    text = _URL_USER.sub(rf"\1{HIDDEN}@", _URL_LOGIN.sub(_hide_url_password, text))
    return _URL_QUERY.sub(rf"\1{HIDDEN}", text)


def _hide_url_password(match: re.Match[str]) -> str:
    # The password extends to the last @, because passwords are not always percent-encoded.
    _, mark, host = match[2].rpartition("@")
    return f"{match[1]}{HIDDEN}@{host}" if mark else match[0]
