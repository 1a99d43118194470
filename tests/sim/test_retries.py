"""Messages that are waiting for a retry survive node failures."""

import pytest

from tests.sim import mixed
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(1, "seed", range(4))
def test_each_retried_message_is_processed_or_dead_lettered(seed):
    mixed.play("retries", seed)
