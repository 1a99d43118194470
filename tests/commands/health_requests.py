"""Requests to the health checks of the HTTP API."""

import http.client
import json
from contextlib import closing

from tests.support.polling import WAIT_S

GUEST = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="}


def get(port, path, headers=None):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_S)) as connection:
        connection.request("GET", path, headers=headers or {})
        response = connection.getresponse()
        return response.status, json.loads(response.read())
