"""Streams keep their guarantees under each type of failure, and through forced recoveries."""

import pytest

from tests.sim import mixed
from tests.sim.streams import runs
from tests.support.cases import nightly_after

pytestmark = pytest.mark.long


@nightly_after(1, "kind", runs.KINDS)
def test_stream_guarantees_hold_under_each_kind_of_failure(kind):
    assert runs.play(kind, 1) > 0


def test_stream_guarantees_hold_alongside_queues_and_random_faults():
    assert mixed.play("streams", 0, steps=600) > 0
