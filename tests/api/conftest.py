"""Fixtures for a broker with the HTTP API enabled and one user per tag."""

import pytest

from amqbroker.testing import broker
from tests.support.admin.api import Api

TAGS = ("management", "policymaker", "monitoring", "administrator", "other")
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
USERS = [
    {
        "name": "guest",
        "password": "guest",
        "tags": ["administrator"],
        "permissions": {"/": EVERYTHING},
    },
    *(
        {"name": tag, "password": tag, "tags": [tag], "permissions": {"/": EVERYTHING}}
        for tag in TAGS
    ),
]


@pytest.fixture(scope="module")
def running():
    """A broker shared by all tests in a module, so tests must use distinct object names."""
    listeners = {"listeners": ["127.0.0.1:0"], "metrics_listeners": ["127.0.0.1:0"]}
    with broker(
        users=USERS, vhosts=[{"name": "/"}, {"name": "closed"}], management=listeners
    ) as found:
        yield found


@pytest.fixture
def api(running):
    """An API client logged in as an administrator."""
    return Api(running)


@pytest.fixture
def metrics_url(api):
    """The base URL of the metrics listener."""
    listeners = api.get("overview")["listeners"]
    (port,) = (each["port"] for each in listeners if each["protocol"] == "http/prometheus")
    return f"http://127.0.0.1:{port}"
