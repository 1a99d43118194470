"""Messages that are waiting for a retry survive node failures."""

import pytest

from tests.sim import mixed


@pytest.mark.parametrize("seed", range(4))
def test_each_retried_message_is_processed_or_dead_lettered(seed):
    mixed.play("retries", seed)
