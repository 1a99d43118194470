"""The state of a translation: RabbitMQ's entries, the resulting settings, and the findings."""

import re
from collections.abc import Collection, Iterable
from enum import Enum
from functools import cache
from typing import Final, NamedTuple, final, override

from amqbroker.config.sizes import parse_size

INTEGER_MAX: Final = 2_147_483_647
# One part of a key. A backslash escapes a dot inside it.
_WORD: Final = r"(?:\\\.|[^.])+"
# The names of RabbitMQ 4.3. Their entries are found by the older names.
# `max_channels` is the name in the release notes, although the schema lacks it.
ALIASES: Final = {
    "max_connections": "connection_max",
    **dict.fromkeys(("max_channels_per_connection", "max_channels"), "channel_max"),
}


class Entry(NamedTuple):
    """One `key = value` of RabbitMQ's configuration. `where` is its file and line."""

    key: str
    value: str
    where: str

    def word(self, index: int) -> str:
        """Return one of the dot-separated parts of the key."""
        words: list[str] = re.findall(_WORD, self.key)
        return words[index].replace("\\.", ".")


class Verdict(Enum):
    """The kind of a finding."""

    NO_EFFECT = "no effect"
    WARNING = "warning"
    UNSUPPORTED = "unsupported"
    # The result would admit a client that RabbitMQ refuses, or keep messages less safely.
    UNSAFE = "unsafe"
    INVALID = "invalid"


class Finding(NamedTuple):
    """A statement about an entry. It never includes a value that could be a secret."""

    verdict: Verdict
    where: str
    key: str
    reason: str

    @override
    def __str__(self) -> str:
        return ": ".join(filter(None, (self.where, self.verdict.value, self.key, self.reason)))


class Setting(NamedTuple):
    """The value of one of amqbroker's settings, with the entries that it was derived from."""

    value: object
    sources: tuple[Entry, ...]
    comment: str


@cache
def key_pattern(patterns: str) -> re.Pattern[str]:
    """Compile keys separated by spaces, in which `*` is one part and `**` is one or more."""
    parts = {"*": _WORD, "**": ".+"}
    return re.compile(
        "|".join(
            r"\.".join(parts.get(word, word) for word in pattern.split("."))
            for pattern in patterns.split()
        )
    )


@final
class Translation:
    """A translation in progress. Methods that take entries skip those that are None."""

    def __init__(self, replaces_rabbitmq: bool = False) -> None:
        # Whether the result runs in place of RabbitMQ, with its environment, rather than beside it.
        self.replaces_rabbitmq = replaces_rabbitmq
        self.files: list[str] = []
        self.entries: dict[str, Entry] = {}
        # The enabled plugins by name, or None if there is no list of them.
        self.plugins: dict[str, Entry] | None = None
        # The settings by dotted path.
        self.settings: dict[str, Setting] = {}
        self.findings: list[Finding] = []
        self._reported: set[Finding] = set()
        self._handled: set[Entry] = set()

    def add(self, entry: Entry) -> None:
        """Add an entry, which replaces an earlier one with the same key."""
        key = ALIASES.get(entry.key, entry.key)
        other = self.get(key)
        if other and other.key in ALIASES and entry.key == key:
            entry, other = other, entry  # The newer name wins in either order.
        if other != entry:
            self.report(Verdict.NO_EFFECT, f"overridden by {entry.where}", other)
        self.entries[key] = entry

    def get(self, key: str) -> Entry | None:
        """Return the entry with this key."""
        return self.entries.get(key)

    def find(self, patterns: str) -> list[Entry]:
        """Return the entries that match a `key_pattern`, in the order of the files."""
        return [each for key, each in self.entries.items() if key_pattern(patterns).fullmatch(key)]

    def unhandled(self, patterns: str = "**") -> list[Entry]:
        """Return the matching entries that no setting and no finding cites yet."""
        return [each for each in self.find(patterns) if each not in self._handled]

    def may_have_plugin(self, name: str) -> bool:
        """Return False if RabbitMQ is known to run without this plugin."""
        return self.plugins is None or name in self.plugins

    def set(self, path: str, value: object, *sources: Entry | None, comment: str = "") -> None:
        """Record a setting. Without sources, the comment says that it is RabbitMQ's default."""
        cited = tuple(dict.fromkeys(filter(None, sources)))
        self._handled.update(cited)
        self.settings[path] = Setting(value, cited, comment)

    def copy(self, path: str, entry: Entry | None) -> None:
        """Record a setting that has the text of an entry."""
        if entry is not None:
            self.set(path, self.text(entry), entry)

    def report(self, verdict: Verdict, reason: str, *entries: Entry | None) -> None:
        """Record a finding for each entry. A warning does not count as handling the entry."""
        for entry in filter(None, entries):
            if verdict is not Verdict.WARNING:
                self._handled.add(entry)
            finding = Finding(verdict, entry.where, entry.key, reason)
            if finding not in self._reported:
                self._reported.add(finding)
                self.findings.append(finding)

    def warn(self, reason: str) -> None:
        """Record a warning that concerns no single entry."""
        self.findings.append(Finding(Verdict.WARNING, "", "", reason))

    def text(self, entry: Entry | None, default: str = "") -> str:
        """Return the value of an entry that may be any string."""
        if entry is None:
            return default
        if entry.value.startswith("encrypted:"):
            reason = "the value is encrypted: replace it with the output of `rabbitmqctl decode`"
            self.report(Verdict.INVALID, reason, entry)
        elif re.fullmatch(r'".*"', entry.value):
            reason = "the double quotes are part of the value, as in RabbitMQ"
            self.report(Verdict.WARNING, reason, entry)
        return entry.value

    def choice(self, entry: Entry | None, choices: Collection[str], default: str) -> str:
        """Return the value of an entry that must be one of `choices`."""
        if entry is None:
            return default
        if entry.value in choices:
            return entry.value
        self.reject(entry, f"one of {', '.join(choices)}")
        return default

    def boolean(self, entry: Entry | None, default: bool = False) -> bool:
        """Return the value of an entry that must be true or false."""
        return self.choice(entry, ("true", "false"), str(default).lower()) == "true"

    def integer(
        self, entry: Entry | None, default: int, low: int = 0, high: int = INTEGER_MAX
    ) -> int:
        """Return the value of an entry that must be an integer in a range."""
        if entry is None:
            return default
        if re.fullmatch(r"[+-]?[0-9]{1,30}", entry.value) and low <= int(entry.value) <= high:
            return int(entry.value)
        self.reject(entry, f"an integer from {low} to {high}")
        return default

    def size(self, entry: Entry) -> int:
        """Return the bytes of an entry that must be an integer with an optional unit."""
        if match := re.fullmatch(r"[0-9]{1,30}([kKMGTP]i?B?|[kmgtp]b)?", entry.value):
            return (parse_size(entry.value) or 0) if match[1] else int(entry.value)
        self.reject(entry, "bytes, or a whole number with a unit such as 512MiB")
        return 0

    def reject(self, entry: Entry, expected: str) -> None:
        """Report an invalid value. The message quotes it, so it must not be a secret."""
        hint = " (RabbitMQ removes only single quotes)" if entry.value.startswith('"') else ""
        self.report(Verdict.INVALID, f"expected {expected}, got {entry.value!r}{hint}", entry)


def values(entries: Iterable[Entry]) -> list[str]:
    """Return the distinct values of the entries, in order."""
    return list(dict.fromkeys(entry.value for entry in entries))
