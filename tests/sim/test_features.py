"""Queues with random options keep their guarantees under each type of failure."""

import pytest

from tests.sim.features import runs


@pytest.mark.parametrize("kind", runs.KINDS)
def test_queue_guarantees_hold_under_each_kind_of_failure(kind):
    assert runs.play(kind, 0) > 0


def test_a_publish_that_is_refused_again_after_a_reset_has_a_marked_dead_letter():
    assert runs.play("isolations", 14) > 0


def test_a_repeated_follow_request_does_not_restart_a_finished_catch_up():
    assert runs.play("rate-limits", 94007) > 0
