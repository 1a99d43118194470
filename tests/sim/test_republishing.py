"""Republishing until confirmed leaves exactly one copy of each message."""

import pytest

from tests.sim import mixed


# With seed 2158, an in-sync mirror receives messages six seconds late.
@pytest.mark.parametrize("seed", [0, 1, 2158])
def test_republishing_with_deduplication_leaves_exactly_one_copy(seed):
    mixed.play("republishing", seed)
