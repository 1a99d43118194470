"""Republishing until confirmed leaves exactly one copy of each message."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(3))
def test_republishing_with_deduplication_leaves_exactly_one_copy(seed):
    mixed.play("republishing", seed)
