"""Lets a user edit a link whose URIs were shown with `***` in place of their passwords."""

import json
import re
from typing import Any, Final

from amqbroker.auth.users import ADMINISTRATOR, User
from amqbroker.core.definitions.parameters import Parameter
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.parameters import link_author
from amqbroker.text.redaction import HIDDEN, without_secrets
from amqbroker.transfer.relay.rights import is_same_user

URI_KEYS: Final = ("uri", "src-uri", "dest-uri")
# The keys that do not change which messages a link can reach with its passwords.
TUNING_KEYS: Final = ("prefetch-count", "src-prefetch-count", "reconnect-delay")
# The password of the login and that of the key file, each with the text that identifies it.
_PASSWORDS: Final = (
    re.compile(r"^amqps?://(?P<owner>[^:/?]*):(?P<password>[^/?]*)@"),
    re.compile(r"[?&](?P<owner>password)=(?P<password>[^&]*)"),
)


def with_stored_passwords(value: object, old: Parameter | None, user: User) -> tuple[object, str]:
    """Return a parameter's new value with the stored passwords for `***`, and its author.

    A user who may not read the passwords must not put them to another use, nor become the author,
    who may read them. Any change but to `TUNING_KEYS` then raises ManagementError.
    """
    author = link_author(user)
    stored = None if old is None else json.loads(old.text)
    if old is None or not isinstance(value, dict) or not isinstance(stored, dict):
        return value, author
    # `set_parameter` ignores a value that is written back without edits.
    shown: Any = without_secrets(stored)
    if value == shown:
        return value, author
    shared = [key for key in URI_KEYS if key in value and key in stored]
    restored = value | {key: _restore(value[key], stored[key]) for key in shared}
    if restored == value or ADMINISTRATOR in user.tags or is_same_user(old.author, author):
        return restored, author
    changed = [key for key in value | shown if value.get(key) != shown.get(key)]
    if old.is_legacy or not set(changed) <= set(TUNING_KEYS):
        text = "its passwords are another user's, so enter them to change"
        raise ManagementError(BAD_ARGUMENT, f"the link was not saved: {text} {', '.join(changed)}")
    return restored, old.author


def _restore(new: object, stored: Any) -> object:
    """Restore the passwords of a URI or a list of URIs. An ambiguous password stays hidden."""
    if isinstance(new, list):
        return [_restore(each, stored) if isinstance(each, str) else each for each in new]
    if not isinstance(new, str) or HIDDEN not in new:
        return new
    uris = [x for x in (stored if isinstance(stored, list) else [stored]) if isinstance(x, str)]
    candidates = [uri for uri in uris if without_secrets(uri) == new] or uris
    for pattern in _PASSWORDS:
        hidden = pattern.search(new)
        if hidden is not None and hidden["password"] == HIDDEN:
            matches = filter(None, map(pattern.search, candidates))
            found = {each["password"] for each in matches if each["owner"] == hidden["owner"]}
            if len(found) == 1:
                new = new[: hidden.start("password")] + found.pop() + new[hidden.end("password") :]
    return new
