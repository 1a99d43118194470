"""The request, response and error types shared by all API handlers.

They do not depend on an HTTP library, so tests can construct and inspect them directly.
"""

import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, final

import msgspec

from amqbroker.auth.users import User
from amqbroker.commands.large_json import LARGE_BYTES_MIN, parse_json, parse_small_json

# A JSON object.
type Item = dict[str, Any]

GET: Final = "GET"
POST: Final = "POST"
PUT: Final = "PUT"
DELETE: Final = "DELETE"

JSON: Final = "application/json"

# The value of X-Requested-With in the requests of the web UI. Other browser clients have their own.
WEB_UI: Final = "page"

# Pre-encoded JSON that can be embedded in a document.
Raw = msgspec.Raw

_encode: Final = msgspec.json.Encoder().encode


class ApiError(Exception):
    """An error response, with an HTTP status, a machine-readable `error` and a `reason`.

    `reason` often copies RabbitMQ's wording, so the error also carries a clearer explanation for
    the web UI.
    """

    def __init__(self, status: int, error: str, reason: str, **headers: str) -> None:
        super().__init__(status, error, reason)
        self.status = status
        self.error = error
        self.reason = reason
        self.plain_explanation = reason
        self.headers = {name.replace("_", "-"): value for name, value in headers.items()}
        # A response body to send instead of the default `error` and `reason`.
        self.document: Item | None = None


def bad_request(reason: str, plain: str = "") -> ApiError:
    """Return a 400 error."""
    error = ApiError(400, "bad_request", reason)
    error.plain_explanation = plain or reason
    return error


def not_found(reason: str = "Not Found", plain: str = "") -> ApiError:
    """Return a 404 error. As in RabbitMQ, the default reason does not say what is missing."""
    error = ApiError(404, "Object Not Found", reason)
    error.plain_explanation = plain or reason
    return error


def not_authorised(reason: str) -> ApiError:
    """Return a 401 error for a user who lacks permission."""
    return ApiError(401, "not_authorised", reason)


@final
class Response:
    """An HTTP response, whose body is either a document to encode as JSON or raw bytes.

    A document that is an iterator becomes a list, whose items are encoded and freed one at a time.
    """

    def __init__(
        self,
        document: object = None,
        status: int = 200,
        headers: Mapping[str, str] | None = None,
        body: bytes | None = None,
        content_type: str = JSON,
    ) -> None:
        self.document = document
        self.status = status
        self.headers = dict(headers or {})
        self.body = body
        self.content_type = content_type


@final
class DeferredResponse:
    """A long-polling response.

    Awaiting `wait()` produces the response. The wait is cancelled if the client disconnects.
    """

    def __init__(self, wait: Callable[[], Awaitable[Response]]) -> None:
        self.wait = wait


def no_content() -> Response:
    """Return a 204 No Content response."""
    return Response(status=204)


def created(location: str = "") -> Response:
    """Return a 201 Created response."""
    return Response(status=201, headers={"Location": location} if location else None)


@final
class Request:
    """An authenticated request. `path_params` holds the decoded path parameters."""

    def __init__(
        self,
        method: str,
        user: User,
        path_params: Mapping[str, str],
        query: Mapping[str, str],
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
    ) -> None:
        self.method = method
        self.user = user
        self.path_params = path_params
        self.query = query
        self.body = body
        self.headers = headers or {}
        # The body, if it is already parsed, as for a planned request that is part of another one.
        self.parsed_body: JsonFields | None = None

    def is_from_web_ui(self) -> bool:
        return self.headers.get("x-requested-with") == WEB_UI

    def path_param(self, parameter: str) -> str:
        """Return a path parameter, or "" if the route does not have it."""
        return self.path_params.get(parameter, "")

    def flag(self, name: str) -> bool:
        """Return whether a query parameter is `true`."""
        return self.query.get(name) == "true"

    def conditions(self, *names: str) -> list[bool]:
        """Return the conditions of a deletion, such as `if-empty`.

        Raise 400 for a misspelt name or value, which would make the deletion unconditional.
        """
        for name, value in self.query.items():
            if name in names and value.lower() not in ("true", "false", "0"):
                raise bad_request(f"{name} must be true or false, not '{value[:40]}'")
            if name not in names and name.lower().startswith("if") and value.lower() != "false":
                known = f"use {' or '.join(names)}" if names else "this request takes none"
                raise bad_request(f"unknown condition '{name[:40]}': {known}")
        return [self.query.get(name, "").lower() == "true" for name in names]

    def number(self, name: str, default: int, largest: int) -> int:
        """Return a query parameter as an integer from 1 to `largest`, or raise 400."""
        text = self.query.get(name, "")
        if not text:
            return default
        if not (text.isascii() and text.isdigit()) or not 1 <= int(text[:20]) <= largest:
            raise bad_request(f"{name} must be a number from 1 to {largest}, not '{text[:40]}'")
        return int(text)

    def document(self) -> JsonFields:
        """Parse the body as a JSON object, or raise 400. An empty or null body is read as `{}`."""
        if self.parsed_body is not None:
            return self.parsed_body
        if self.body.strip() in (b"", b"null"):
            return JsonFields({})
        try:
            return _fields_of(parse_small_json(self.body))
        except (ValueError, RecursionError) as error:
            raise _not_json(error) from None

    async def large_document(self) -> JsonFields:
        """Return `document()`, but parse a large body in time slices."""
        if len(self.body) < LARGE_BYTES_MIN:
            return self.document()
        try:
            return _fields_of(await parse_json(self.body))
        except (ValueError, RecursionError) as error:
            raise _not_json(error) from None


def _not_json(error: Exception) -> ApiError:
    return ApiError(400, "not_json", f"the body is not valid JSON: {error}")


def _fields_of(document: object) -> JsonFields:
    if not isinstance(document, dict):
        raise ApiError(400, "not_json", "the body must be a JSON object")
    return JsonFields(document)


@final
class JsonFields:
    """Typed access to the fields of a JSON object. A value of the wrong type raises 400."""

    def __init__(self, data: Item) -> None:
        self.data = data

    def has(self, name: str) -> bool:
        """Return whether the field is present and not null."""
        return self.data.get(name) is not None

    def require(self, *names: str) -> None:
        """Raise 400 if any of these fields is missing."""
        for name in names:
            if name not in self.data:
                raise bad_request(f"key_missing: {name}")

    def allow_only(self, *names: str) -> None:
        """Raise 400 if there is any other field."""
        for name in self.data:
            if name not in names:
                raise bad_request(f"unknown field '{name[:64]}': use {', '.join(names)}")

    def text(self, name: str, default: str = "") -> str:
        """Return a string field."""
        value = self.data.get(name)
        if value is None:
            return default
        if not isinstance(value, str):
            raise bad_request(f"{name} must be a string")
        return value

    def flag(self, name: str, default: bool = False) -> bool:
        """Return a boolean field. The strings "true" and "false" are also accepted."""
        value = self.data.get(name)
        if value is None:
            return default
        if value in (True, "true"):
            return True
        if value in (False, "false"):
            return False
        raise bad_request(f"{name} must be true or false")

    def number(self, name: str, default: int) -> int:
        """Return an integer field. A string of digits is also accepted."""
        value = self.data.get(name)
        if value is None:
            return default
        if isinstance(value, str):
            digits = value.removeprefix("-")
            if digits.isascii() and digits.isdigit() and len(digits) < 20:
                return int(value)
        if not isinstance(value, int) or isinstance(value, bool):
            raise bad_request(f"{name} must be a whole number")
        return value

    def table(self, name: str) -> Item:
        """Return a field whose value is a JSON object.

        `[]` is accepted as an empty object, because some languages encode an empty map that way.
        """
        value = self.data.get(name)
        if value is None or value == []:
            return {}
        if not isinstance(value, dict):
            raise bad_request(f"{name} must be an object")
        return value

    def strings(self, name: str) -> list[str]:
        """Return a field that is a list of strings or a comma-separated string, as a list."""
        value = self.data.get(name)
        if value is None:
            return []
        if isinstance(value, str):
            value = value.split(",")
        if not isinstance(value, list) or not all(isinstance(word, str) for word in value):
            raise bad_request(f"{name} must be a list of strings")
        return [word.strip() for word in value if word.strip()]


def encode_json(document: object) -> bytes:
    """Encode a document as JSON."""
    try:
        return _encode(document)
    except UnicodeEncodeError, OverflowError, TypeError:
        # msgspec rejects the surrogate escapes that represent invalid UTF-8 in AMQP names.
        return json.dumps(document).encode()
