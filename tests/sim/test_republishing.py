"""Republishing until confirmed leaves exactly one copy of each message."""

import pytest

from tests.sim import mixed


@pytest.mark.parametrize("seed", range(2))
def test_each_message_is_there_once(seed):
    mixed.play("republishing", seed)
