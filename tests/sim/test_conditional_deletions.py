"""A deletion with `if-empty` loses no confirmed message, despite node failures."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
def test_a_confirmed_message_keeps_its_queue_from_being_deleted():
    mixed.play("conditional-deletions", 5)
