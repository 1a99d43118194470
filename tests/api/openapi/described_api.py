"""An API client that checks each request and response against the OpenAPI document."""

import json
import re
from urllib.parse import parse_qs, urlsplit

from jsonschema import Draft202012Validator

from amqbroker.api import routes
from amqbroker.api.openapi.document import openapi_document
from tests.support.admin.api import Api


def _close(schema):
    """Make an undocumented field an error. The published document allows for later versions."""
    if schema.get("type") in ("object", ["object", "null"]) and "properties" in schema:
        schema.setdefault("additionalProperties", False)
    return schema


def shape(path):
    return re.sub(r"\{\w+\}", "{}", path.lstrip("/"))


DOCUMENT = json.loads(json.dumps(openapi_document()), object_hook=_close)
OPERATIONS = {
    (method.upper(), shape(path)): operation
    for path, operations in DOCUMENT["paths"].items()
    for method, operation in operations.items()
}


def operation_for(method, path):
    route, _, _ = routes.find(urlsplit(path).path.split("/"), method)
    return OPERATIONS[method, shape("/".join(route.parts))]


def schema_of(message):
    return message["content"]["application/json"]["schema"]


def _causes(errors):
    for error in errors:
        # Skip the alternatives of a wholly different type, such as the page instead of a list.
        nested = [each for each in error.context if each.path or each.validator != "type"]
        yield from _causes(nested) if nested else [f"{error.json_path}: {error.message[-200:]}"]


class DescribedApi(Api):
    """Collects the `mismatches`, the operations that have `succeeded`, and the `fields` seen."""

    def __init__(self, running):
        super().__init__(running)
        self.mismatches, self.succeeded, self.fields = set(), set(), set()

    def ask(self, method, path, body=None, **headers):
        operation = operation_for(method, path)
        name = operation["operationId"]
        known = {each["name"] for each in operation["parameters"] if each["in"] == "query"}
        assert parse_qs(urlsplit(path).query).keys() <= known, path
        if body is not None:
            self._compare(name, operation["requestBody"], body)
            for field in schema_of(operation["requestBody"]).get("required", ()):
                rest = {key: body[key] for key in body if key != field}
                assert super().ask(method, path, rest)[0] == 400, f"{name}: {field} is optional"
        status, document = super().ask(method, path, body, **headers)
        response = operation["responses"].get(str(status))
        if status < 400:
            assert response, f"{name}: status {status} is not documented"
            self.succeeded.add(name)
        response = response or DOCUMENT["components"]["responses"]["Error"]
        if document is not None or "content" in response:
            self._compare(name, response, document)
        return status, document

    def do(self, method, path, body=None):
        """Send a request that must succeed, and return the JSON body."""
        status, document = self.ask(method, path, body)
        assert status < 400, (method, path, document)
        return document

    def _compare(self, name, message, value):
        validator = Draft202012Validator(
            {**schema_of(message), "components": DOCUMENT["components"]}
        )
        self.mismatches.update(f"{name}: {each}" for each in _causes(validator.iter_errors(value)))
        self.fields.update(re.findall(r'"([\w-]+)":', json.dumps(value)))
