"""A mirror that catches up also gets the publish numbers of the messages that were in flight."""

from tests.sim import scripted
from tests.support.cluster.access import broker
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.messages import PERSISTENT


def test_a_resent_publish_is_not_duplicated_on_a_mirror_that_got_it_in_an_unfinished_catch_up():
    scripted.a_leader_dies_while_a_mirror_gets_messages_that_were_in_flight()


def test_publish_origins_are_forgotten_once_the_mirrors_have_stored_the_messages():
    cluster = MemoryCluster()
    ch = declared(cluster, "b")
    origins = broker(cluster, "b").cluster.queue_leaders.recent_origins
    cluster.late = {("b", "c")}
    ch.publish(b"m", key="q", properties=PERSISTENT)
    assert not origins.is_empty()
    cluster.late = set()
    cluster.advance(0.5)
    assert origins.is_empty()
