"""Re-exports the in-memory broker fixtures of the core tests."""

from tests.core.conftest import ch, house

__all__ = ["ch", "house"]
