"""Renewed tokens take effect at once, and lose no confirmed message, while nodes fail."""

from tests.sim import mixed


def test_token_renewals_take_effect_despite_node_failures():
    mixed.play("tokens", 0)
