"""The node does what its model does, in the same runs each time.

`python -m tests.model` plays others, and `--replay SEED` shortens one that fails here.
"""

import pytest

from tests.model.machine import play

RUNS = 36
# One ack for two consumers: the first gets a message while an older one is still blocked.
ACK_IN_PARTS = 1000798
# The last consumer of an auto-delete queue times out with a message at its delivery limit.
LAST_TIMEOUT = 1001498


@pytest.mark.parametrize("seed", [*range(RUNS), ACK_IN_PARTS, LAST_TIMEOUT])
def test_the_node_does_what_its_model_does(seed):
    outcome = play(seed)
    assert not outcome.finding, str(outcome)


def test_a_seed_replays_its_run():
    assert play(RUNS).story == play(RUNS).story
