"""Reads typed values from the entries of a JSON document, recording errors by path.

An invalid value is replaced by a default, so that a single pass finds all errors.
"""

from contextlib import suppress
from typing import Final, final

from amqbroker.core.names import strip_line_ends
from amqbroker.exchanges.base import Table
from amqbroker.management.lookup import is_text
from amqbroker.management.values import arguments_error
from amqbroker.wire.properties import SHORT_STRING_MAX

type Item = dict[str, object]

# Fields that must fit in an AMQP short string.
SHORT_STRING_FIELDS: Final = (
    "name",
    "vhost",
    "user",
    "source",
    "destination",
    "routing_key",
    "exchange",
    "type",
)


@final
class EntryReader:
    """Reads typed fields from one entry of a JSON document, and appends errors to `problems`."""

    def __init__(self, value: object, path: str, problems: list[str]) -> None:
        self.path = path
        self.problems = problems
        self.is_table = isinstance(value, dict)
        self.item: Item = dict(value) if isinstance(value, dict) else {}
        if not self.is_table:
            problems.append(f"{path}: must be an object")

    def add_error(self, key: str, problem: str) -> None:
        """Record an error for this key, or for the whole entry if `key` is empty."""
        self.problems.append(f"{self.path}.{key}: {problem}" if key else f"{self.path}: {problem}")

    def text(self, key: str, default: str | None = None) -> str:
        """Read a string. A missing or null value yields `default`, or is an error without one."""
        value = self.item.get(key, default)
        if value is None and default is not None:
            return default
        if value is None and key not in self.item:
            self.add_error(key, "is missing")
            return ""
        if not isinstance(value, str) or not is_text(value):
            self.add_error(key, "must be a string")
            return ""
        if key in SHORT_STRING_FIELDS and len(value.encode()) > SHORT_STRING_MAX:
            self.add_error(key, f"longer than {SHORT_STRING_MAX} bytes")
            return ""
        if key == "name" and not value and default is None:
            self.add_error(key, "is empty")
        return value

    def amqp_name(self, key: str, default: str | None = None) -> str:
        """Read a name or a routing key, which may have escaped bytes that are not UTF-8."""
        value = self.item.get(key)
        if isinstance(value, str) and not is_text(value):
            with suppress(UnicodeEncodeError):
                if len(value.encode("utf-8", "surrogateescape")) <= SHORT_STRING_MAX:
                    return value
        return self.text(key, default)

    def object_name(self, key: str, default: str | None = None) -> str:
        """Read the name of a queue or an exchange, without line ends, as a declaration does."""
        if isinstance(value := self.item.get(key), str):
            self.item[key] = strip_line_ends(value)
        return self.amqp_name(key, default)

    def flag(self, key: str, default: bool) -> bool:
        """Read a boolean, which may be given as text."""
        value = self.item.get(key, default)
        if value in ("true", "false"):
            return value == "true"
        if not isinstance(value, bool):
            self.add_error(key, "must be true or false")
            return default
        return value

    def number(self, key: str, default: int) -> int:
        """Read an integer."""
        value = self.item.get(key, default)
        if not isinstance(value, int) or isinstance(value, bool):
            self.add_error(key, "must be an integer")
            return default
        return value

    def value(self, key: str) -> object:
        """Read a required value of any type."""
        if key not in self.item:
            self.add_error(key, "is missing")
        return self.item.get(key)

    def table(self, key: str, default: Item) -> Item:
        """Read a JSON object."""
        value = self.item.get(key, default)
        if not isinstance(value, dict):
            self.add_error(key, "must be an object")
            return default
        return value

    def pairs(self, key: str) -> Item:
        """Read a JSON object, also accepting the list of pairs that RabbitMQ sometimes exports."""
        value = self.item.get(key, {})
        if isinstance(value, list) and all(
            isinstance(pair, list) and len(pair) == 2 and isinstance(pair[0], str) for pair in value
        ):
            return {pair[0]: pair[1] for pair in value}
        return self.table(key, {})

    def string_list(self, key: str) -> list[str]:
        """Read a list of strings, or a comma-separated string as in old files. Null means empty.

        Empty strings are dropped, because RabbitMQ exports the tag "" after `set_user_tags ann ""`.
        """
        value = self.item.get(key, [])
        if value is None:
            return []
        if isinstance(value, str):
            value = [word.strip() for word in value.split(",") if word.strip()]
        if not isinstance(value, list) or not all(
            isinstance(word, str) and is_text(word) for word in value
        ):
            self.add_error(key, "must be a list of strings")
            return []
        return [word for word in value if word]

    def field_tables(self, key: str) -> list[Table]:
        """Read an optional list of argument tables."""
        value = self.item.get(key, [])
        if not isinstance(value, list):
            self.add_error(key, "must be a list of objects")
            return []
        items = {f"{key}[{index}]": each for index, each in enumerate(value)}
        reader = EntryReader(items, self.path, self.problems)
        return [reader.field_table(name) for name in items]

    def field_table(self, key: str) -> Table:
        """Read an argument table: a JSON object whose values are valid AMQP field values.

        As in RabbitMQ, `[]` is accepted, because some languages serialize an empty map that way.
        LavinMQ exports null for a binding without arguments.
        """
        value = {} if self.item.get(key) in ([], None) else self.table(key, {})
        if problem := arguments_error(value, f"{self.path}.{key}"):
            self.problems.append(problem)
            return {}
        return dict(value)
