"""Reuses the in-memory broker fixture of the core tests."""

from tests.core.conftest import ch, house

__all__ = ["ch", "house"]
