"""A minimal client for a broker's HTTP API."""

from __future__ import annotations

import http.client
import json
from base64 import b64encode
from typing import Any, Final, final
from urllib.parse import quote

WAIT_S: Final = 15


@final
class Answer:
    """An HTTP response. `document` is its decoded body, or None if the body is empty."""

    def __init__(self, status: int, headers: dict[str, str], document: Any) -> None:
        self.status = status
        self.headers = headers
        self.document = document


@final
class Api:
    """A client that uses basic authentication."""

    def __init__(self, port: int, user: str = "guest", password: str = "guest") -> None:
        self.port = port
        self._login = b64encode(f"{user}:{password}".encode()).decode()

    def ask(self, method: str, path: str, document: object = None) -> Answer:
        """Send one request on a new connection."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=WAIT_S)
        body = None if document is None else json.dumps(document)
        headers = {"Authorization": f"Basic {self._login}", "Content-Type": "application/json"}
        connection.request(method, f"/api/{path}", body, headers)
        answer = connection.getresponse()
        data = answer.read()
        connection.close()
        found = {name.lower(): value for name, value in answer.getheaders()}
        try:
            return Answer(answer.status, found, json.loads(data) if data else None)
        except ValueError:
            return Answer(answer.status, found, data.decode(errors="replace"))

    def put(self, path: str, document: object) -> None:
        """Create or update a resource, and assert that it worked."""
        answer = self.ask("PUT", path, document)
        assert answer.status in (201, 204), (path, answer.document)


def path(*names: str) -> str:
    """Join names into a path, percent-encoding each."""
    return "/".join(quote(name, safe="") for name in names)
