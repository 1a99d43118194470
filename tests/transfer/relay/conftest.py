"""The fixture for tests of links between two in-memory brokers."""

import pytest

from tests.transfer.relay.sites import Sites


@pytest.fixture
def sites():
    return Sites()
