"""Fixtures for the stream tests."""

from tests.core.conftest import house

__all__ = ["house"]
