"""The shovel settings that `ctl migrate` uses."""

import pytest

from amqbroker.transfer.relay.spec import InvalidLinkError
from amqbroker.transfer.shovels.settings import read_settings
from tests.support.cluster.memory import MemoryCluster
from tests.support.links.network import controller_of
from tests.support.links.sites import Sites, numbers, shovel_value


@pytest.fixture
def sites():
    return Sites()


def consumer_count(channel):
    return channel.declare_queue("in", passive=True).consumer_count


def test_a_yielding_shovel_consumes_only_while_the_queue_has_no_other_consumer(sites):
    sites.pull(src_yield=True)
    assert consumer_count(sites.far) == 1
    rival = sites.channel("far")
    rival.qos(1)
    rival.consume("in")
    sites.advance(11)
    sites.send(sites.far, numbers(3))
    sites.advance(3)
    assert (consumer_count(sites.far), sites.here.get_bodies("out")) == (1, [])
    rival.close()
    sites.advance(11)
    assert sites.here.get_bodies("out") == numbers(3)


def test_a_yielding_shovel_takes_over_an_idle_queue_within_two_seconds(sites):
    sites.pull(src_yield=True)
    rival = sites.channel("far")
    rival.consume("in")
    sites.advance(13)
    rival.close()
    sites.advance(2)
    assert consumer_count(sites.far) == 1


def test_dest_via_exchange_keeps_the_routing_key_and_is_deleted_with_the_destination_queue(sites):
    sites.push(dest_via_exchange="via", dest_queue="in")
    sites.here.bind("in", "amq.direct", "k")
    sites.send(sites.here, [b"routed"], "k", exchange="amq.direct")
    sites.send(sites.here, [b"direct"])
    methods = [sites.far.must_get("in").method for _ in range(2)]
    assert [(each.exchange, each.routing_key) for each in methods] == [("via", "k"), ("", "in")]
    sites.far.delete_queue("in")
    assert "via" not in controller_of(sites.sites["far"]).vhosts["/"].exchanges


def test_src_skip_mark_skips_marked_messages_and_dest_mark_marks_the_rest(sites):
    sites.push(src_skip_mark="a", dest_mark="b")
    for mark in ("a", "ab", 7):
        sites.send(sites.here, [str(mark).encode()], headers={"x-shovel-mark": mark})
    messages = [sites.far.must_get("out") for _ in range(2)]
    marked = {"x-shovel-mark": "b"}
    assert [(each.body, each.headers) for each in messages] == [(b"ab", marked), (b"7", marked)]


@pytest.mark.long
@pytest.mark.parametrize("is_cluster", [False, True])
def test_a_delayed_message_keeps_its_deadline_in_another_broker(is_cluster):
    sites = Sites(here=MemoryCluster() if is_cluster else None)
    for channel in (sites.here, sites.far):
        arguments = {"x-delayed-type": "fanout"}
        channel.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
        channel.declare_queue("due", durable=True)
        channel.bind("due", "later")
    sites.send(sites.here, [b"m"], exchange="later", headers={"x-delay": 20_000})
    sites.advance(5)
    for queue in controller_of(sites.sites["here"]).vhosts["/"].delay_queues.values():
        if queue.rules.message_ttl_ms == 20_000:
            value = shovel_value(src_queue=queue.name, dest_queue=None, dest_exchange="later")
            sites.set_parameter("here", "shovel", "s", value)
    sites.advance(14)
    assert sites.far.get("due") is None
    sites.advance(2)
    assert list(sites.far.must_get("due").headers) == ["x-delay"]
    assert sites.here.get("due") is None


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"src_yield": True, "src_queue": None, "src_exchange": "x"}, "needs 'src-queue'"),
        ({"dest_via_exchange": "x", "dest_queue": None}, "needs 'dest-queue'"),
        ({"dest_via_exchange": "x", "dest_keep_address": True, "dest_uri": "amqp://"}, "Cannot"),
    ],
)
def test_contradictory_settings_are_rejected(keys, message):
    with pytest.raises(InvalidLinkError, match=message):
        read_settings("s", shovel_value(**keys))
