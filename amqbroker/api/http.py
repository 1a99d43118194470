"""Requests and answers, as all parts of the API share them.

They know no HTTP library, so that a test can make and read them.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, final

import msgspec

from amqbroker.auth.users import User

# A JSON object.
Item = dict[str, Any]

GET: Final = "GET"
POST: Final = "POST"
PUT: Final = "PUT"
DELETE: Final = "DELETE"

JSON: Final = "application/json"

# What is JSON already, within a document.
Raw = msgspec.Raw

_encode: Final = msgspec.json.Encoder().encode


class ApiError(Exception):
    """The request is not carried out: the status, a word for programs, and the reason. `plain` is
    the reason for the web page, in plain words."""

    def __init__(self, status: int, error: str, reason: str, **headers: str) -> None:
        super().__init__(status, error, reason)
        self.status = status
        self.error = error
        self.reason = reason
        self.plain = reason
        self.headers = {name.replace("_", "-"): value for name, value in headers.items()}
        # What is answered, if that is more than an error and its reason.
        self.document: Item | None = None


def bad_request(reason: str, plain: str = "") -> ApiError:
    """400, with a reason."""
    error = ApiError(400, "bad_request", reason)
    error.plain = plain or reason
    return error


def not_found(reason: str = "Not Found", plain: str = "") -> ApiError:
    """404. RabbitMQ does not say what is missing."""
    error = ApiError(404, "Object Not Found", reason)
    error.plain = plain or reason
    return error


def not_authorised(reason: str) -> ApiError:
    """401: the user may not do that."""
    return ApiError(401, "not_authorised", reason)


@final
class Answer:
    """A status, and a document that becomes JSON; or bytes of another kind."""

    def __init__(
        self,
        document: object = None,
        status: int = 200,
        headers: Mapping[str, str] | None = None,
        octets: bytes | None = None,
        kind: str = JSON,
    ) -> None:
        self.document = document
        self.status = status
        self.headers = dict(headers or {})
        self.octets = octets
        self.kind = kind


@final
class Later:
    """An answer that waits for something. If the client leaves, `wait` is cancelled."""

    def __init__(self, wait: Callable[[], Awaitable[Answer]]) -> None:
        self.wait = wait


def done() -> Answer:
    """204: it is as was asked."""
    return Answer(status=204)


def created(location: str = "") -> Answer:
    """201: it is new."""
    return Answer(status=201, headers={"Location": location} if location else None)


@final
class Request:
    """A request of a user. `names` are the parts of the path that name things, decoded."""

    def __init__(
        self,
        method: str,
        user: User,
        names: Mapping[str, str],
        query: Mapping[str, str],
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
    ) -> None:
        self.method = method
        self.user = user
        self.names = names
        self.query = query
        self.body = body
        self.headers = headers or {}

    def name(self, what: str) -> str:
        """A part of the path; empty if it has none of that name."""
        return self.names.get(what, "")

    def flag(self, name: str) -> bool:
        """A part of the query that is `true` or is not."""
        return self.query.get(name) == "true"

    def number(self, name: str, default: int, largest: int) -> int:
        """A number in the query, from 1 on. Raises 400."""
        text = self.query.get(name, "")
        if not text:
            return default
        if not (text.isascii() and text.isdigit()) or not 1 <= int(text[:20]) <= largest:
            raise bad_request(f"{name} is a number from 1 to {largest}, not '{text[:40]}'")
        return int(text)

    def document(self) -> Fields:
        """The JSON object of the body, an empty one if there is none, or null. Raises 400."""
        if self.body.strip() in (b"", b"null"):
            return Fields({})
        try:
            found = json.loads(self.body)
        except (ValueError, RecursionError) as error:
            raise ApiError(400, "not_json", f"the body is no JSON: {error}") from None
        if not isinstance(found, dict):
            raise ApiError(400, "not_json", "the body is to be a JSON object")
        return Fields(found)


@final
class Fields:
    """A JSON object whose values have the kinds that somebody needs; each mistake is a 400."""

    def __init__(self, found: Item) -> None:
        self.found = found

    def has(self, name: str) -> bool:
        """Whether there is a value."""
        return self.found.get(name) is not None

    def must_have(self, *names: str) -> None:
        """Raise 400 for the first one that is missing."""
        for name in names:
            if name not in self.found:
                raise bad_request(f"key_missing: {name}")

    def text(self, name: str, default: str = "") -> str:
        """A string."""
        value = self.found.get(name)
        if value is None:
            return default
        if not isinstance(value, str):
            raise bad_request(f"{name} is to be a string")
        return value

    def flag(self, name: str, default: bool = False) -> bool:
        """True or false, also as words."""
        value = self.found.get(name)
        if value is None:
            return default
        if value in (True, "true"):
            return True
        if value in (False, "false"):
            return False
        raise bad_request(f"{name} is to be true or false")

    def number(self, name: str, default: int) -> int:
        """A whole number, also as a string."""
        value = self.found.get(name)
        if value is None:
            return default
        if isinstance(value, str):
            digits = value.removeprefix("-")
            if digits.isascii() and digits.isdigit() and len(digits) < 20:
                return int(value)
        if not isinstance(value, int) or isinstance(value, bool):
            raise bad_request(f"{name} is to be a whole number")
        return value

    def table(self, name: str) -> Item:
        """An object. An empty list will do: languages whose tables are lists write that."""
        value = self.found.get(name)
        if value is None or value == []:
            return {}
        if not isinstance(value, dict):
            raise bad_request(f"{name} is to be an object")
        return value

    def words(self, name: str) -> list[str]:
        """A list of strings, or words between commas."""
        value = self.found.get(name)
        if value is None:
            return []
        if isinstance(value, str):
            value = value.split(",")
        if not isinstance(value, list) or not all(isinstance(word, str) for word in value):
            raise bad_request(f"{name} is to be a list of strings")
        return [word.strip() for word in value if word.strip()]


def encoded(document: object) -> bytes:
    """A document as JSON."""
    try:
        return _encode(document)
    except (UnicodeEncodeError, OverflowError, TypeError):
        # Names of AMQP may be octets that are no text.
        return json.dumps(document).encode()
