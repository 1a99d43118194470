"""The syntax of encryption keys, and validation of the `encryption` section.

No error message quotes a value from this section, because the value may be a key.
"""

import re
import shlex
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import structs

from amqbroker.config.environment import DEFAULT_PREFIX, PREFIX
from amqbroker.config.model import Config, Encryption
from amqbroker.config.tree import Table, Tree

KEY_SOURCES: Final = ("keys", "key_file", "key_command")
_KEY: Final = re.compile(r"[0-9A-Fa-f]{64}")
_COMMENT: Final = re.compile(r"#.*")


def parse_keys(text: str) -> list[bytes]:
    """Parse keys separated by whitespace or commas. `#` starts a comment. Raises ValueError."""
    words = _COMMENT.sub("", text).replace(",", " ").split()
    if not words:
        raise ValueError("found no key; generate one with `openssl rand -hex 32`")
    for position, word in enumerate(words, 1):
        if not _KEY.fullmatch(word):
            raise ValueError(
                f"key {position} is not 64 hexadecimal digits (it has {len(word)} characters);"
                " generate a key with `openssl rand -hex 32`"
            )
    return [bytes.fromhex(word) for word in dict.fromkeys(word.lower() for word in words)]


def key_sources(encryption: Encryption) -> list[str]:
    """Return the names of the key sources that are set. A valid section has at most one."""
    return [source for source in KEY_SOURCES if getattr(encryption, source)]


def is_unexpectedly_plain(encryption: Encryption) -> bool:
    """Return whether the node has no key, although its configuration suggests that it should."""
    return encryption.plaintext != "allow" and not key_sources(encryption)


def with_empty_sources_noted(config: Config, tree: Tree, environ: Mapping[str, str]) -> Config:
    """Raise `encryption.plaintext` to `warn` if the only key sources that are set are empty.

    That is the usual result of a missing secret in a template. A file that lists all the sources as
    empty merely repeats the defaults, as the sample configuration does.
    """
    encryption = config.encryption
    if encryption.plaintext != "allow" or key_sources(encryption):
        return config
    section = tree.items.get("encryption") if isinstance(tree, Table) else None
    listed = [key for key in KEY_SOURCES if isinstance(section, Table) and key in section.items]
    has_empty_variable = any(
        f"{prefix}ENCRYPTION_{key.upper()}" in environ
        for prefix in (PREFIX, DEFAULT_PREFIX)
        for key in KEY_SOURCES
    )
    if has_empty_variable or 0 < len(listed) < len(KEY_SOURCES):
        return structs.replace(config, encryption=structs.replace(encryption, plaintext="warn"))
    return config


def encryption_problems(encryption: Encryption) -> Iterator[tuple[str, str]]:
    """Yield (key, error message) for each invalid setting in the `encryption` section."""
    sources = key_sources(encryption)
    if not sources and encryption.plaintext == "refuse":
        yield "plaintext", "encryption is required, but keys, key_file and key_command are empty"
    if len(sources) > 1:
        yield sources[1], f"{sources[0]} is also set, but keys must come from one source"
    if encryption.keys:
        try:
            parse_keys(encryption.keys)
        except ValueError as error:
            yield "keys", str(error)
    if _KEY.fullmatch(encryption.key_file):
        yield "key_file", "expected the path of a file, got what looks like a key"
    if encryption.key_command:
        try:
            if not shlex.split(encryption.key_command):
                yield "key_command", "the command is blank"
        except ValueError as error:
            yield "key_command", f"invalid quoting: {str(error).lower()}"
