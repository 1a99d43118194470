"""A consumer keeps its messages when the link between its node and the leader breaks briefly."""

import pytest

from tests.sim import broken_links


@pytest.mark.parametrize("seed", range(2))
def test_all_acks_count_though_links_break(seed):
    broken_links.play(seed)
