"""Renewed tokens take effect at once, and lose no confirmed message, while nodes fail."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
def test_token_renewals_take_effect_despite_node_failures():
    mixed.play("tokens", 0)
