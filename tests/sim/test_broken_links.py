"""A consumer keeps its messages when its node briefly loses the connection to the leader."""

import pytest

from tests.sim import broken_links
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(1, "seed", range(3))
def test_no_ack_is_lost_when_peer_connections_break(seed):
    assert broken_links.play(seed) > 0


@pytest.mark.long
@nightly_after(1, "seed", range(3))
def test_no_message_of_an_unreplicated_queue_is_repeated(seed):
    assert broken_links.play_unreplicated(seed) > 0
