"""A revoked consumer receives nothing more, and loses nothing, while nodes fail."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
def test_revocations_take_effect_despite_node_failures():
    mixed.play("revocations", 0)
