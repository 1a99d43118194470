"""The fixture for tests of links between two in-memory brokers."""

import pytest

from tests.support.links.sites import Sites


@pytest.fixture
def sites():
    return Sites()
