"""Builds the OpenAPI document from the table in api/endpoints.py."""

import re
from http import HTTPStatus
from typing import Final

from amqbroker.api.endpoints import SECTIONS, USERS_SECTION
from amqbroker.api.http import JSON, Item
from amqbroker.api.openapi import inputs, objects
from amqbroker.api.openapi.operations import Operation
from amqbroker.management.schema import NAMED, described, text

INTRODUCTION: Final = """\
Requests use basic authentication or an OAuth 2 bearer token. Each request needs a user tag:
`administrator` includes all others, and `monitoring` and `policymaker` include `management`. A user
also needs permissions in the virtual host that a path names, unless an administrator only views
it or the request needs the tag `administrator`. Without `monitoring`, users see only their own
connections and channels.

Percent-encode names in paths. The default exchange is called `amq.default`. Later versions may add
fields to any response."""
ERRORS: Final = (
    "400: the request is invalid. 401: the login has failed, or lacks a tag or permission. 404: "
    "the object does not exist. 503: try again, for example after a failover."
)


def openapi_document() -> Item:
    """Return the document. It is served without a login, so it does not reveal the release."""
    return {
        "openapi": "3.1.0",
        "info": {"title": "amqbroker HTTP API", "version": "1", "description": INTRODUCTION},
        "servers": [{"url": "/api"}],
        "security": [{"basic": []}, {"bearer": []}],
        "tags": [{"name": name} for name in SECTIONS],
        "paths": {**_paths(), "/login": {"post": _login()}},
        "components": {
            "schemas": NAMED,
            "headers": {name: {"schema": each} for name, each in objects.OMISSION_HEADERS.items()},
            "responses": {"Error": _response(ERRORS, objects.ERROR)},
            "securitySchemes": {
                name: {"type": "http", "scheme": name} for name in ("basic", "bearer")
            },
        },
    }


def _paths() -> Item:
    paths: Item = {}
    # OpenAPI forbids two paths that differ only in the names of their parameters.
    spellings: dict[str, str] = {}
    for section, endpoints in SECTIONS.items():
        for method, patterns, tag, handler, operation in endpoints:
            summary, _, details = " ".join((handler.__doc__ or "").split()).partition(". ")
            needs = f", and {operation.needs}" if operation.needs else ""
            for pattern in patterns:
                path = spellings.setdefault(re.sub(r"\{\w+\}", "{}", pattern), f"/{pattern}")
                paths.setdefault(path, {})[method.lower()] = {
                    "operationId": "_".join(re.findall(r"\w+", method.lower() + path)),
                    "tags": [section],
                    "summary": summary.removesuffix(".") + ".",
                    "description": f"{details} Needs the tag `{tag}`{needs}.".lstrip(),
                    "x-user-tag": tag,
                    **_input_and_output(path, operation),
                }
    return paths


def _login() -> Item:
    operation = Operation({200: text()}, inputs.LOGIN)
    return {
        "operationId": "post_login",
        "tags": [USERS_SECTION],
        "summary": "Verify a user name and password from an HTML form.",
        "security": [],
        **_input_and_output("", operation, "application/x-www-form-urlencoded"),
    }


def _input_and_output(path: str, operation: Operation, body_type: str = JSON) -> Item:
    in_path = {name: inputs.PATH.get(name, text()) for name in re.findall(r"\{(\w+)\}", path)}
    places = {"path": in_path, "query": operation.query, "header": operation.headers}
    found: Item = {
        "parameters": [
            _parameter(name, place, schema)
            for place, fields in places.items()
            for name, schema in fields.items()
        ],
        "responses": {
            **{
                str(status): _response(HTTPStatus(status).phrase, schema)
                for status, schema in operation.responses.items()
            },
            "default": {"$ref": "#/components/responses/Error"},
        },
    }
    if HTTPStatus.OK in operation.responses:
        found["responses"]["200"]["headers"] = {
            name: {"$ref": f"#/components/headers/{name}"} for name in objects.OMISSION_HEADERS
        }
    if operation.body is not None:
        found["requestBody"] = {
            "required": "required" in operation.body,
            "content": {body_type: {"schema": operation.body}},
        }
    return found


def _parameter(name: str, place: str, schema: Item) -> Item:
    bare = dict(schema)
    description = bare.pop("description", "")
    return described(
        {"name": name, "in": place, "required": place == "path", "schema": bare}, description
    )


def _response(description: str, schema: Item | None) -> Item:
    return described({} if schema is None else {"content": {JSON: {"schema": schema}}}, description)
