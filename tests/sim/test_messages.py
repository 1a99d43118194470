"""No confirmed message is lost, whichever node fails and whenever."""

import pytest

from tests.sim import messages
from tests.support.cases import nightly_after


@nightly_after(1, "seed", range(10))
def test_no_confirmed_message_is_lost_under_random_faults(seed):
    messages.play(seed)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [13, 14])
def test_handovers_neither_lose_nor_duplicate_messages(seed):
    messages.hand_over(seed)
