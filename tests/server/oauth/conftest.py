"""Fixtures for a broker that trusts a running OAuth provider."""

import pytest

from amqbroker.testing import broker
from tests.support.auth.provider import API_ONLY, Issuer


@pytest.fixture(scope="module")
def trusted():
    with Issuer().serving() as issuer:
        yield issuer


@pytest.fixture(scope="module")
def running(trusted):
    auth = {"oauth": trusted.settings(client_id="ui")}
    with broker(auth=auth, management=API_ONLY) as started:
        yield started
