"""Renewed tokens take effect at once, and lose no confirmed message, while nodes fail."""

from tests.sim import mixed


def test_clients_renew_their_tokens_while_nodes_fail():
    mixed.play("tokens", 0)
