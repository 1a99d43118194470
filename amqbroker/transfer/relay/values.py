"""Validates the JSON objects that configure links.

The error texts start like RabbitMQ's, because deployment tools match them.

Source: RabbitMQ's `rabbit_parameter_validation`.
"""

import json
from collections.abc import Collection
from typing import TYPE_CHECKING, Final, cast

from amqbroker.text.redaction import text_without_secrets
from amqbroker.transfer.relay.spec import InvalidLinkError
from amqbroker.transfer.relay.uris import InvalidUriError, Uri, parse_uri
from amqbroker.wire.tables import INT32_MAX, encode_table

if TYPE_CHECKING:
    from pamqp.common import FieldTable

URIS_MAX: Final = 64
QUOTED_LENGTH_MAX: Final = 100
# With a shorter reconnect delay, a failing link would keep its node busy.
SECONDS_MIN: Final = 0.1


class Fields:
    """A JSON object whose values are validated as they are read.

    Every method raises `InvalidLinkError`. A method returns its default if the key is absent.
    """

    def __init__(self, owner: str, value: object, known: Collection[str]) -> None:
        """Check that `value` has only `known` keys. `owner` names the object in error messages."""
        if not isinstance(value, dict):
            raise InvalidLinkError(f"{owner} should be a JSON object")
        unknown = [key for key in value if key not in known]
        if unknown:
            raise InvalidLinkError(f"Unrecognised terms {_quoted(unknown)} in {owner}")
        self._owner = owner
        self._values: dict[str, object] = value

    def __contains__(self, key: str) -> bool:
        return key in self._values

    def get(self, key: str) -> object:
        """Return a value without validating it, or None."""
        return self._values.get(key)

    def require(self, key: str) -> None:
        """Check that a key is present."""
        if key not in self._values:
            raise InvalidLinkError(f'Key "{key}" not found in {self._owner}')

    def invalid(self, key: str, expected: str) -> InvalidLinkError:
        """Return the error for an invalid value. `expected` describes the valid values."""
        actual = _quoted(self._values[key])
        return InvalidLinkError(f"{key} should be {expected}, actually was {actual}")

    def name(self, key: str, default: str = "") -> str:
        """Return a string that fits into an AMQP short string."""
        value = self._values.get(key, default)
        if not isinstance(value, str) or not _is_short_string(value):
            raise self.invalid(key, "a string of at most 255 bytes")
        return value

    def flag(self, key: str, default: bool = False) -> bool:
        """Return a boolean."""
        value = self._values.get(key, default)
        if not isinstance(value, bool):
            raise self.invalid(key, "boolean")
        return value

    def integer(self, key: str, default: int, low: int = 0, high: int = INT32_MAX) -> int:
        """Return an integer from `low` to `high`."""
        value = self._values.get(key, default)
        if key in self._values and not (type(value) is int and low <= value <= high):
            raise self.invalid(key, f"a number from {low} to {high}")
        return cast("int", value)

    def seconds(self, key: str, default: float) -> float:
        """Return a duration in seconds. A nonzero value is clamped to at least SECONDS_MIN."""
        value = self._values.get(key, default)
        if type(value) not in (int, float) or not 0 <= cast("float", value) <= INT32_MAX:
            raise self.invalid(key, "a number of seconds")
        return max(float(cast("float", value)), SECONDS_MIN) if value else 0.0

    def choice(self, key: str, choices: tuple[str, ...]) -> str:
        """Return one of `choices`. The first is the default."""
        value = self._values.get(key, choices[0])
        if not isinstance(value, str) or value not in choices:
            raise self.invalid(key, f"one of {json.dumps(choices)}")
        return value

    def table(self, key: str) -> FieldTable:
        """Return an object that AMQP can encode as a field table."""
        value = self._values.get(key, {})
        # RabbitMQ exports an empty object as an empty list.
        if value == []:
            return {}
        if not isinstance(value, dict):
            raise self.invalid(key, "a JSON object")
        try:
            encode_table(value)
        except TypeError, ValueError:
            raise self.invalid(key, "an object that fits into an AMQP table") from None
        return value

    def uris(self, key: str, default_vhost: str = "/") -> tuple[Uri, ...]:
        """Return the URIs under a required key, which holds one URI or a list of them."""
        self.require(key)
        value = self._values[key]
        texts = value if isinstance(value, list) else [value]
        if not 0 < len(texts) <= URIS_MAX or not all(isinstance(text, str) for text in texts):
            raise InvalidLinkError(f"{key} should be a URI or a list of 1 to {URIS_MAX} URIs")
        uris = []
        for number, text in enumerate(texts, 1):
            try:
                uris.append(parse_uri(str(text), default_vhost))
            except InvalidUriError as error:
                where = f"item {number} of {key}" if isinstance(value, list) else key
                raise InvalidLinkError(f"{where} is not a valid URI: {error}") from None
        return tuple(uris)


def _is_short_string(text: str) -> bool:
    try:
        return len(text.encode()) <= 255
    except UnicodeEncodeError:
        return False


def _quoted(value: object) -> str:
    text = text_without_secrets(json.dumps(value))
    return text if len(text) <= QUOTED_LENGTH_MAX else text[:QUOTED_LENGTH_MAX] + "..."
