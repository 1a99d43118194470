"""Converts the variables in rabbitmq-env.conf, which is a shell script, to entries."""

import re
import shlex
from typing import Final

from amqbroker.deployment.translation.state import Entry, Translation, Verdict

_ASSIGNMENT: Final = re.compile(r"\s*(?:export\s+)?(RABBITMQ_)?([A-Z][A-Z0-9_]*)=(.*)")
# These variables override a key of rabbitmq.conf.
VARIABLE_KEYS: Final = {
    "DEFAULT_USER": "default_user",
    "DEFAULT_PASS": "default_pass",
    "DEFAULT_VHOST": "default_vhost",
}
# The variables that name a file, by which files.py would have to find it.
_FILE_VARIABLES: Final = (
    "CONFIG_FILE",
    "CONFIG_FILES",
    "ADVANCED_CONFIG_FILE",
    "ENABLED_PLUGINS_FILE",
    "ENABLED_PLUGINS",
)
# An Erlang flag that can change RabbitMQ's settings or encrypt the traffic between nodes.
_SIGNIFICANT_FLAG: Final = re.compile(r"(?<!\S)-(?!(?:kernel|setcookie|pa|env)\b)|\$")


def add_variables(translation: Translation, file: str, text: str) -> None:
    """Add the assignments of the script. Any other command is reported as unsafe."""
    # A variable with the prefix RABBITMQ_ overrides the one without it, wherever that is.
    prefixed: list[Entry] = []
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        where, match = f"{file}:{number}", _ASSIGNMENT.fullmatch(line)
        value = _one_word(match[3]) if match else None
        if match is None or value is None:
            reason = "only lines of the form NAME=value can be read"
            translation.report(Verdict.UNSAFE, reason, Entry("rabbitmq-env.conf", "", where))
            continue
        name = match[2]
        entry = Entry(VARIABLE_KEYS.get(name, f"RABBITMQ_{name}"), value, where)
        if name in VARIABLE_KEYS and re.search("[$`]", value) and not match[3].startswith("'"):
            translation.report(Verdict.INVALID, "the value depends on the shell", entry)
        elif name in _FILE_VARIABLES:
            reason = f"check that RabbitMQ uses no other files than {', '.join(translation.files)}"
            if translation.replaces_rabbitmq:
                reason = f"set {entry.key} in the container's environment instead"
            translation.report(Verdict.UNSAFE, reason, entry)
        elif (
            not translation.replaces_rabbitmq
            and name.endswith("_ARGS")
            and _SIGNIFICANT_FLAG.search(value)
        ):
            reason = "Erlang flags can change any setting, and are not translated"
            translation.report(Verdict.UNSAFE, reason, entry)
        elif value and match[1]:
            prefixed.append(entry)
        elif value:
            translation.add(entry)
    for entry in prefixed:
        translation.add(entry)


def _one_word(text: str) -> str | None:
    """Return the value of an assignment, or None if it is followed by more than a comment."""
    # A simple command substitution is part of the word. Its result is unknown here.
    text = re.sub(r"(?<!\\)\$\([\w -]*\)|`[\w -]*`", "$_", text) if "'" not in text else text
    lexer = shlex.shlex(text, posix=True, punctuation_chars=";&|")
    lexer.commenters, lexer.whitespace_split = "", True
    try:
        word = lexer.get_token() or ""
        lexer.commenters = "#"
        return None if lexer.get_token() else word
    except ValueError:
        return None
