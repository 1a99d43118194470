"""The broker in memory that the tests of the core have."""

from tests.core.conftest import ch, house

__all__ = ["ch", "house"]
