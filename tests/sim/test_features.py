"""Queues with random options keep their guarantees under each type of failure."""

from contextlib import closing

import pytest

from amqbroker.store import line_ids
from tests.disabled_options import disable
from tests.sim.features import runs
from tests.sim.features.queues import CHANCES
from tests.support.cases import nightly_after
from tests.support.interpreted import needs_interpreted

pytestmark = pytest.mark.long


# The features whose absence a run detects: the broker's option, and the failure without it.
# For the others, a run checks only that they break no guarantee.
DETECTED = {
    "single consumer": ("single-active-consumer", "both consume"),
    "deduplication": ("message-deduplication", "times unmarked|copies of"),
    "groups": ("group-header", "one group of"),
    "dead letters": ("dead-letter-routing-key", "confirmed and lost|times unmarked"),
}


@nightly_after(1, "kind", runs.KINDS)
def test_queue_guarantees_hold_under_each_kind_of_failure(kind):
    assert runs.play(kind, 0) > 0


def play_with(feature, *seeds):
    """Play short runs whose first queue has only this feature."""
    # Priorities are checked on the messages that no worker has received.
    wanted = dict.fromkeys(CHANCES, False) | {feature: True, "workers": feature != "priorities"}
    for seed in seeds:
        run = runs.Run("features", runs.KINDS["features"]._replace(rounds=1, wanted=wanted), seed)
        with closing(run.operator):
            run.play()


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(4))
def test_a_single_active_consumer_stays_alone_despite_failures(seed):
    play_with("single consumer", seed)


@needs_interpreted
@nightly_after(1, "feature", DETECTED)
def test_a_run_detects_a_disabled_feature(feature, monkeypatch):
    option, failure = DETECTED[feature]
    disable(option, monkeypatch.setattr)
    with pytest.raises(AssertionError, match=failure):
        play_with(feature, *range(5))


@needs_interpreted
@pytest.mark.nightly
def test_a_run_detects_urgent_lines_that_follow_the_base_line(monkeypatch):
    monkeypatch.setattr(line_ids, "URGENT_SLOT_MAX", 0)
    with pytest.raises(AssertionError, match="more urgent"):
        play_with("priorities", *range(5))
