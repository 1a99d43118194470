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
# A commit's publishes are dropped before its return makes room under the limit of the channel.
ROOM_COMES_LAST = 3000547
# An expired message behind blocked ones makes room in a full queue.
EXPIRED_BEHIND_BLOCKED = 3000970
# A dead letter with a time to live of 0 expires just before its group gets a slot.
SLOT_COMES_LATE = 3001021
# A full deduplicating queue takes the dead letters that its consumer has room for.
ROOM_AT_CONSUMERS = 3001159
RARE_CASES = [
    ACK_IN_PARTS,
    LAST_TIMEOUT,
    ROOM_COMES_LAST,
    EXPIRED_BEHIND_BLOCKED,
    SLOT_COMES_LATE,
    ROOM_AT_CONSUMERS,
]


@pytest.mark.parametrize("seed", [*range(RUNS), *RARE_CASES])
def test_the_node_does_what_its_model_does(seed):
    outcome = play(seed)
    assert not outcome.finding, str(outcome)


def test_a_seed_replays_its_run():
    assert play(RUNS).story == play(RUNS).story
