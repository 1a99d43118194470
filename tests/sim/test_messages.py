"""No confirmed message is lost, whichever node fails and whenever."""

import pytest

from tests.sim import messages


@pytest.mark.parametrize("seed", range(10))
def test_nothing_confirmed_is_lost(seed):
    messages.play(seed)


def test_a_replaced_node_of_two_keeps_its_place_until_it_is_forgotten():
    messages.play(9100026)


@pytest.mark.parametrize("seed", [13, 14])
def test_clients_keep_what_they_have_when_leaders_hand_over(seed):
    messages.hand_over(seed)
