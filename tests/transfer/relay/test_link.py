"""A link neither loses a message nor uses up a delivery attempt, whichever end fails."""

import pytest
from msgspec.structs import replace
from pamqp.commands import Basic

from amqbroker.management.parameters import clear_parameter, set_paused
from amqbroker.sessions.registry import registry_of
from amqbroker.transfer.relay.window import WINDOW_BYTES_MAX
from tests.support.links.sites import FAR, FULL, numbers

# A source queue that drops a message the first time it is returned.
NO_SECOND_ATTEMPT = {"x-queue-type": "quorum", "x-delivery-limit": 0}


def core(sites, name="here"):
    return sites.sites[name].node.broker


def limit_message_size(broker, size):
    limits = replace(broker.config.limits, message_size_bytes_max=size)
    broker.config = replace(broker.config, limits=limits)


def test_messages_are_acknowledged_only_after_their_confirms(sites):
    sites.push()
    source = core(sites).vhosts["/"].queues["in"]
    sites.sites["far"].disk_is_slow = True
    sites.wires[0].delays_replies = True
    sites.send(sites.here, numbers(3))
    assert (source.unacked_count, sites.status.pending) == (3, 3)
    sites.advance(11)
    assert (sites.status.state, round(sites.status.waiting_s)) == ("blocked", 11)
    sites.wires[0].delays_replies = False
    sites.run()
    assert (source.unacked_count, sites.status.forwarded, sites.status.state) == (0, 3, "running")


def test_nothing_is_consumed_before_the_destination_is_ready(sites):
    sites.here.declare_queue("in", durable=True)
    sites.push(dest_queue=None, dest_exchange="missing")
    assert sites.status.state == "terminated"
    assert sites.status.reason.startswith("destination amqp://far: NOT_FOUND - no exchange")
    assert sites.here.declare_queue("in", passive=True).consumer_count == 0


def test_unconfirmed_messages_are_sent_again_in_order(sites):
    sites.here.declare_queue("in", durable=True, arguments=NO_SECOND_ATTEMPT)
    sites.push()
    sites.wires[0].delays_requests = True
    sites.send(sites.here, numbers(3))
    sites.unreachable.add("far")
    sites.cut()
    sites.advance(3)
    assert sites.status.reason == "destination amqp://far: cannot connect: Connection refused"
    sites.unreachable.clear()
    sites.advance(1.1)
    assert (sites.far.get_bodies("out"), sites.status.state) == (numbers(3), "running")


def test_a_full_destination_costs_no_delivery_attempt(sites):
    sites.here.declare_queue("in", durable=True, arguments=NO_SECOND_ATTEMPT)
    sites.far.declare_queue("out", arguments=FULL)
    sites.push()
    sites.send(sites.here, numbers(7))
    assert "rejects messages" in sites.status.reason
    received = []
    for _ in range(4):
        sites.advance(2)
        received += sites.far.get_bodies("out")
    assert (received, sites.status.state) == (numbers(7), "running")


def test_a_deleted_destination_queue_is_declared_again(sites):
    sites.push()
    sites.far.delete_queue("out")
    sites.send(sites.here, numbers(3))
    assert "its queue does not exist" in sites.status.reason
    sites.advance(1.1)
    assert sites.far.get_bodies("out") == numbers(3)


def test_a_deleted_source_queue_is_declared_again(sites):
    sites.pull()
    sites.far.delete_queue("in")
    sites.advance(1.1)
    sites.send(sites.far, numbers(2))
    assert sites.here.get_bodies("out") == numbers(2)


def test_unforwarded_messages_are_redelivered_after_the_source_reconnects(sites):
    sites.here.declare_queue("out", arguments=FULL)
    sites.pull()
    sites.send(sites.far, numbers(4))
    sites.cut()
    assert (sites.status.state, sites.status.pending) == ("terminated", 0)
    assert sites.here.get_bodies("out") == numbers(2)
    sites.advance(1.1)
    assert sites.here.get_bodies("out") == numbers(4)[2:]


@pytest.mark.parametrize("direction", ["push", "pull"])
def test_an_alarm_at_the_destination_blocks_the_link(sites, direction):
    source, destination = (sites.here, sites.far)[:: 1 if direction == "push" else -1]
    alarmed = sites.sites["far" if direction == "push" else "here"]
    getattr(sites, direction)()
    alarmed.measured(memory_is_low=True)
    sites.send(source, numbers(2))
    sites.send(source, [b"last"])
    assert sites.status.reason == "the destination blocks publishers: low on memory"
    alarmed.measured()
    sites.advance(0.1)
    assert (destination.get_bodies("out"), sites.status.reason) == ([*numbers(2), b"last"], "")


def test_a_message_that_is_always_refused_does_not_cause_a_busy_loop(sites):
    sites.push(dest_uri=[FAR, FAR], dest_publish_properties={"user_id": "somebody"})
    sites.send(sites.here, [b"m"])
    sites.advance(3)
    assert (sites.status.state, sites.status.pending) == ("terminated", 1)
    assert "user_id property set to 'somebody'" in sites.status.reason
    assert sites.log().count("has failed") == 1


def test_messages_before_an_oversized_one_are_not_resent_forever(sites):
    # The destination stores persistent messages, but closes the channel before it confirms them.
    sites.here.declare_queue("in", durable=True)
    sites.send(sites.here, numbers(6), properties=Basic.Properties(delivery_mode=2))
    sites.send(sites.here, [b"much too large"])
    limit_message_size(core(sites, "far"), 9)
    sites.push()
    sites.advance(5)
    assert set(sites.far.get_bodies("out")) == set(numbers(6))
    sites.advance(3)
    assert (sites.far.get_bodies("out"), sites.status.pending) == ([], 1)


def test_a_link_tries_the_next_uri_without_delay(sites):
    sites.push(dest_uri=["amqp://nowhere", FAR])
    assert (sites.status.state, sites.status.destination_uri) == ("running", "amqp://far")


def test_a_link_without_a_reconnect_delay_stays_down_until_it_is_restarted(sites):
    sites.push(reconnect_delay=0)
    sites.cut()
    sites.advance(6)
    assert (sites.status.state, sites.wires) == ("terminated", [])
    assert sites.here.declare_queue("in", passive=True).consumer_count == 0
    assert sites.sites["here"].node.relay.restart(sites.status.spec.id)
    sites.run()
    assert sites.status.state == "running"


def test_missed_heartbeats_fail_a_link_but_idleness_does_not(sites):
    sites.push(dest_uri=FAR + "?heartbeat=1")
    sites.advance(4)
    assert sites.status.state == "running"
    sites.wires[0].delays_replies = True
    sites.advance(2.7)
    assert "it sent no heartbeat for 2 s" in sites.status.reason


def test_a_full_window_stops_reading_without_missing_heartbeats(sites):
    bodies = [bytes([number]) * (WINDOW_BYTES_MAX // 4) for number in range(6)]
    sites.here.declare_queue("out", arguments={**FULL, "x-max-length": 0})
    sites.pull(src_uri=FAR + "?heartbeat=1")
    for body in bodies:
        sites.send(sites.far, [body])
    sites.advance(3)
    assert (sites.status.state, sites.status.pending) == ("blocked", 4)
    sites.here.delete_queue("out")
    sites.advance(2.5)
    assert sites.here.get_bodies("out") == bodies


def test_an_oversized_message_blocks_the_link_and_stays_in_its_queue(sites):
    limit_message_size(core(sites), 9)
    sites.far.declare_queue("in", durable=True)
    sites.far.fill("in", b"small", b"much too large", b"next")
    sites.pull()
    assert "the next message has 14 bytes" in sites.status.reason
    assert sites.here.get_bodies("out") == [b"small"]
    clear_parameter(core(sites), "/", "shovel", "s")
    sites.run()
    assert sites.far.get_bodies("in") == [b"much too large", b"next"]


def test_stopping_waits_for_confirms(sites):
    sites.push()
    sites.send(sites.here, numbers(2))
    sites.far.purge("out")
    sites.wires[0].delays_replies = True
    sites.send(sites.here, numbers(3))
    set_paused(core(sites), "/", "shovel", "s", True)
    sites.advance(15)
    assert (sites.status.state, sites.status.reason) == ("paused", "finishing 3 messages in flight")
    sites.wires[0].delays_replies = False
    sites.run()
    assert (sites.status.state, sites.wires) == ("paused", [])
    assert (sites.here.get_bodies("in"), sites.far.get_bodies("out")) == ([], numbers(3))


def test_stopping_gives_up_on_a_silent_destination(sites):
    sites.push()
    sites.wires[0].delays_requests = True
    sites.send(sites.here, numbers(3))
    clear_parameter(core(sites), "/", "shovel", "s")
    sites.advance(35)
    assert (sites.here.get_bodies("in"), sites.wires) == (numbers(3), [])
    assert not sites.sites["here"].node.relay.is_active
    assert len(registry_of(core(sites)).clients) == 1


def test_the_status_reports_the_source_backlog(sites):
    sites.far.declare_queue("out", arguments=FULL)
    sites.push(src_prefetch_count=1)
    sites.send(sites.here, numbers(6))
    sites.advance(2)
    assert (sites.status.forwarded, sites.status.pending, sites.status.backlog) == (2, 1, 3)


def test_a_consumer_timeout_does_not_apply_to_a_waiting_link(sites):
    arguments = {**NO_SECOND_ATTEMPT, "x-consumer-timeout": 1000}
    sites.here.declare_queue("in", durable=True, arguments=arguments)
    sites.far.declare_queue("out", arguments=FULL)
    sites.push()
    sites.send(sites.here, numbers(3))
    sites.advance(2)
    sites.far.purge("out")
    sites.advance(2)
    assert sites.far.get_bodies("out") == [b"2"]


def test_the_prefetch_shrinks_after_a_disconnect_with_a_full_window(sites):
    sites.here.declare_queue("out", arguments={**FULL, "x-max-length": 0})
    sites.pull()
    for _ in range(5):
        sites.send(sites.far, [bytes(WINDOW_BYTES_MAX // 4)])
    sites.cut()
    sites.advance(1.1)
    assert (sites.status.pending, sites.wires[0].connection.must_pause()) == (2, False)
