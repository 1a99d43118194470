"""Re-exports the in-memory broker fixtures of tests/core."""

from tests.core.conftest import ch, house

__all__ = ["ch", "house"]
