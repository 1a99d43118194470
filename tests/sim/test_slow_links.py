"""The cluster tolerates occasional delays on the links between nodes."""

import pytest

from tests.sim import mixed


@pytest.mark.parametrize("seed", range(2))
def test_nothing_is_lost_with_links_that_are_late(seed):
    mixed.play("slow-links", seed)
