"""Shovel parameters become links that declare their queues and move messages."""

import pytest
from pamqp.commands import Exchange

from amqbroker.management.parameters import import_parameter
from tests.support.links.sites import FAR, LOCAL, Sites, numbers


@pytest.fixture
def sites():
    return Sites()


def test_an_invalid_import_is_paused_with_its_reason(sites):
    import_parameter(sites.sites["here"].node.broker, "/", "shovel", "s", {})
    assert (sites.status.state, sites.status.reason) == ("paused", 'Key "src-uri" not found in s')


@pytest.mark.parametrize("source_uri", [LOCAL, FAR])
@pytest.mark.parametrize("destination_uri", [LOCAL, FAR + "?frame_max=4096"])
def test_messages_arrive_in_order(sites, source_uri, destination_uri):
    bodies = [b"", b"x" * 300_000, *numbers(20)]
    sites.push(src_uri=source_uri, dest_uri=destination_uri, src_prefetch_count=7)
    sites.send(sites.here if source_uri == LOCAL else sites.far, bodies)
    assert (sites.here if destination_uri == LOCAL else sites.far).get_bodies("out") == bodies


def test_a_shovel_consumes_from_a_source_exchange(sites):
    sites.pull(src_queue=None, src_exchange="amq.topic", src_exchange_key="a.*")
    sites.send(sites.far, [b"no"], "b.1", exchange="amq.topic")
    sites.send(sites.far, [b"yes"], "a.1", exchange="amq.topic")
    assert sites.here.get_bodies("out") == [b"yes"]


def test_dest_keep_address_bypasses_exchange_and_cc_routing(sites):
    sites.pull(dest_keep_address=True)
    sites.here.declare_queue("copy")
    sites.far.declare_exchange("only-far")
    sites.far.bind("in", "only-far", "k")
    sites.send(sites.far, [b"m"], "k", exchange="only-far", headers={"CC": ["copy"]})
    method = sites.here.must_get("out").method
    assert (method.exchange, method.routing_key) == ("only-far", "k")
    assert sites.here.get_bodies("copy") == []


def test_cc_does_not_route_copies_past_the_destination_queue(sites):
    sites.push()
    sites.far.declare_queue("copy")
    sites.send(sites.here, [b"m"], headers={"CC": ["copy"], "other": 1})
    assert sites.far.get_bodies("copy") == []
    assert sites.far.must_get("out").properties.headers == {"x-original-cc": ["copy"], "other": 1}


def test_cc_applies_at_a_destination_exchange(sites):
    sites.far.declare_queue("copy")
    sites.far.bind("copy", "amq.direct", "cc")
    sites.push(dest_queue=None, dest_exchange="amq.direct")
    sites.send(sites.here, [b"m"], headers={"CC": ["cc"]})
    assert sites.far.get_bodies("copy") == [b"m"]


def test_a_shovel_with_src_predeclared_waits_until_its_source_queue_exists(sites):
    sites.pull(src_predeclared=True)
    assert "NOT_FOUND - no queue 'in'" in sites.status.reason
    sites.far.declare_queue("in")
    sites.advance(1.1)
    assert sites.status.state == "running"


@pytest.mark.parametrize(("limit", "moved"), [("queue-length", 10), (4, 4), (0, 0)])
def test_a_shovel_deletes_itself_after_src_delete_after_messages(sites, limit, moved):
    sites.here.declare_queue("in")
    sites.here.fill("in", *numbers(10))
    sites.push(src_delete_after=limit, src_prefetch_count=3)
    assert sites.statuses("here") == []
    assert sites.far.get_bodies("out") == numbers(moved)
    assert sites.here.get_bodies("in") == numbers(10)[moved:]


def test_a_shovel_into_its_own_source_does_not_starve_other_clients(sites):
    sites.push(dest_uri=LOCAL, dest_queue="in", dest_add_forward_headers=True)
    here = sites.sites["here"]
    here.run = lambda: [here._turn() for _ in range(100)]
    sites.here.publish(b"m", key="in")
    sites.here.declare_queue("other")
    assert sites.status.forwarded > 20
    here.node.relay.shut_down()
    sites.run()
    assert sites.here.get_bodies("in") == [b"m"]


def test_a_recreated_source_exchange_is_bound_again(sites):
    sites.far.declare_exchange("news", "fanout")
    sites.pull(src_queue=None, src_exchange="news")
    sites.far.call(Exchange.Delete(exchange="news"), Exchange.DeleteOk)
    sites.advance(11)
    assert "no exchange 'news'" in sites.status.reason
    sites.far.declare_exchange("news", "fanout")
    sites.advance(11)
    sites.send(sites.far, [b"m"], exchange="news")
    assert (sites.here.get_bodies("out"), sites.status.state) == ([b"m"], "running")


def test_a_local_shovel_replays_into_a_deduplicating_queue(sites):
    sites.here.declare_queue("out", arguments={"x-message-deduplication": True})
    sites.push(dest_uri=LOCAL)
    for key in ("out", "in"):
        sites.send(sites.here, [b"m"], key, headers={"x-deduplication-header": "1"})
    assert sites.here.get_bodies("out") == [b"m", b"m"]


def test_dest_keep_address_preserves_the_redelivered_flag(sites):
    sites.far.declare_queue("in")
    sites.far.fill("in", b"old", b"new")
    worker = sites.channel("far")
    worker.must_get("in")
    worker.peer.drop()
    sites.pull(dest_keep_address=True)
    found = [sites.here.must_get("out") for _ in range(2)]
    assert [(each.method.redelivered, each.properties.headers) for each in found] == [
        (True, None),
        (False, None),
    ]


def test_a_rejected_message_is_neither_overtaken_nor_dead_lettered(sites):
    limit = {"x-max-length-bytes": 10, "x-overflow": "reject-publish-dlx"}
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    sites.far.declare_queue("dead")
    sites.far.declare_queue("out", arguments=limit | dead)
    sites.here.declare_queue("in")
    sites.here.fill("in", b"1", b"2", b"3", b"4 is long", b"5")
    sites.push()
    assert sites.far.get_bodies("out") == [b"1", b"2", b"3"]
    sites.advance(1)
    assert (sites.far.get_bodies("out"), sites.far.get_bodies("dead")) == ([b"4 is long", b"5"], [])


@pytest.mark.parametrize("uri", [LOCAL, FAR])
def test_a_message_for_a_missing_queue_waits_behind_the_default_exchange(sites, uri):
    sites.push(dest_uri=uri, dest_queue=None, dest_exchange="", dest_exchange_key="out")
    sites.send(sites.here, numbers(3))
    sites.advance(2.2)
    assert "its queue does not exist" in sites.status.reason
    assert (sites.status.forwarded, sites.status.dropped) == (0, 0)
    destination = sites.here if uri == LOCAL else sites.far
    destination.declare_queue("out")
    sites.advance(1.1)
    assert destination.get_bodies("out") == numbers(3)


def test_one_missing_queue_does_not_block_a_shovel_whose_messages_name_their_own(sites):
    sites.here.declare_queue("alive")
    sites.push(dest_uri=LOCAL, dest_queue=None, dest_exchange="")
    sites.here.bind("in", "amq.fanout")
    for key in ("gone", "alive"):
        sites.here.publish(b"m", key=key, exchange="amq.fanout")
    sites.advance(1.1)
    assert (sites.here.get_bodies("alive"), sites.status.dropped) == ([b"m"], 1)


def test_a_message_waits_for_the_destinations_queue_of_the_same_name(sites):
    sites.push(dest_uri=FAR, dest_queue=None)
    sites.send(sites.here, numbers(3))
    sites.advance(2.2)
    sites.far.declare_queue("in")
    sites.advance(1.1)
    assert sites.far.get_bodies("in") == numbers(3)


@pytest.mark.parametrize(("earlier", "prefetch"), [(0, 1000), (5, 1000), (5, 1)])
def test_a_message_for_that_queue_blocks_none_for_an_exchange(sites, earlier, prefetch):
    sites.far.declare_queue("out")
    sites.far.bind("out", "amq.fanout")
    sites.push(dest_uri=FAR, dest_queue=None, src_prefetch_count=prefetch)
    sites.here.bind("in", "amq.fanout")
    sites.send(sites.here, numbers(earlier), exchange="amq.fanout")
    sites.here.publish(b"direct", key="in")
    sites.advance(2.2)
    sites.send(sites.here, numbers(5), exchange="amq.fanout")
    sites.advance(3.3)
    assert (sites.far.get_bodies("out"), sites.status.dropped) == (numbers(earlier) + numbers(5), 1)


def test_a_vanished_server_named_queue_does_not_block_a_shovel(sites):
    sites.push(dest_queue=None, dest_exchange="", dest_exchange_key="amq.gen-gone")
    sites.send(sites.here, numbers(3))
    assert (sites.status.state, sites.status.dropped) == ("running", 3)


@pytest.mark.parametrize("uri", [LOCAL, FAR])
def test_unrouted_messages_count_as_dropped(sites, uri):
    name, destination = ("here", sites.here) if uri == LOCAL else ("far", sites.far)
    destination.declare_queue("out")
    destination.bind("out", "amq.direct", "yes")
    sites.push(dest_uri=uri, dest_queue=None, dest_exchange="amq.direct")
    for key in ("yes", "no"):
        sites.here.bind("in", "amq.topic", key)
    for key in ("no", "yes", "no", "no", "yes"):
        sites.send(sites.here, [b"x" * 200_000], key, exchange="amq.topic")
    status = sites.status
    assert (status.state, status.forwarded, status.dropped, status.pending) == ("running", 2, 3, 0)
    traffic = sites.sites[name].node.broker.vhosts["/"].exchanges["amq.direct"].traffic
    assert (traffic.dropped, traffic.returned) == (3, 0)


def test_a_deduplicating_queue_accepts_what_a_shovel_brings_back_from_another_broker(sites):
    headers = {"x-deduplication-header": "1"}
    sites.here.declare_queue("in", durable=True, arguments={"x-message-deduplication": True})
    sites.push()
    sites.send(sites.here, [b"m"], headers=headers)
    sites.pull(src_queue="out", dest_queue="in", src_delete_after="queue-length")
    sites.advance(1.1)
    sites.send(sites.here, [b"duplicate"], headers=headers)
    assert sites.here.get_bodies("in") == [b"m"]


@pytest.mark.parametrize("pushes", [False, True])
def test_a_lasting_shovel_between_brokers_is_subject_to_deduplication(sites, pushes):
    source, destination = (sites.here, sites.far) if pushes else (sites.far, sites.here)
    destination.declare_queue("out", durable=True, arguments={"x-message-deduplication": True})
    (sites.push if pushes else sites.pull)()
    sites.send(source, [b"m", b"retry"], headers={"x-deduplication-header": "1"})
    assert destination.get_bodies("out") == [b"m"]
