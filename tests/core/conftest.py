"""Fixtures for the core tests: an in-memory broker with a simulated clock and disk."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.core.at_end import check_end
from tests.core.house import House
from tests.semantics.peer import Channel


@pytest.fixture
def house() -> Iterator[House]:
    """A fresh node."""
    house = House()
    yield house
    if not house.is_unfinished:
        check_end(house)


@pytest.fixture
def ch(house: House) -> Channel:
    """An open channel on a new connection."""
    return house.channel()
