"""A link forwards unusual messages, and stops at one that the destination refuses."""

import pytest
from msgspec.structs import replace
from pamqp.commands import Basic, Connection

from amqbroker.wire.methods import encode_method
from tests.support.links.sites import imitate_rabbitmq, numbers
from tests.support.odd_headers import LATIN_1, publish_with


@pytest.mark.parametrize("is_rabbitmq", [False, True])
def test_no_message_before_a_refused_one_is_repeated(sites, is_rabbitmq):
    if is_rabbitmq:
        imitate_rabbitmq(sites.sites["far"])
    broker = sites.sites["far"].node.broker
    limits = replace(broker.config.limits, message_size_bytes_max=9)
    broker.config = replace(broker.config, limits=limits)
    sites.here.declare_queue("in", durable=True)
    sites.send(sites.here, numbers(9), properties=Basic.Properties(delivery_mode=2))
    sites.send(sites.here, [b"much too large"], properties=Basic.Properties(message_id="m-7"))
    sites.send(sites.here, [b"next"])
    sites.push()
    sites.advance(8)
    assert (sites.far.get_bodies("out"), sites.wires) == (numbers(9), [])
    assert "id 'm-7', routing key 'out', 14 bytes: raise the destination's" in sites.status.reason
    assert sites.status.is_refused


@pytest.mark.parametrize("is_rabbitmq", [False, True])
def test_a_latin_1_header_name_survives_a_shovel_and_dead_lettering(sites, is_rabbitmq):
    if is_rabbitmq:
        imitate_rabbitmq(sites.sites["far"])
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead", "x-message-ttl": 0}
    sites.far.declare_queue("out", arguments=dead)
    sites.far.declare_queue("dead")
    sites.push(dest_add_forward_headers=True)
    publish_with(sites.here, "in", b"m", LATIN_1)
    sites.advance(0.2)
    sites.far.peer.send(sites.far.number, Basic.Get(queue="dead"))
    output = sites.far.peer.transport.output
    assert LATIN_1 in output
    assert b"x-escaped-header" not in output


def test_a_link_stops_at_a_message_that_causes_two_internal_errors(sites):
    sites.push()
    close = encode_method(0, Connection.Close(541, "INTERNAL_ERROR", 0, 0))
    sites.wires[0].delays_requests = True
    sites.send(sites.here, [b"m"], properties=Basic.Properties(message_id="m-7"))
    sites.wires[0].connection.on_data(close)
    sites.wires[0].transport.close()
    sites.run()
    assert not sites.status.is_refused

    def refuse_publishes(wire):
        if sites.status.pending and b"m-7" in b"".join(pieces := wire.connection.take_output()):
            wire.connection.on_data(close)
        elif sites.status.pending and pieces:
            wire.transport.send(b"".join(pieces))
        return wire.carry()

    sites.carry = refuse_publishes
    sites.advance(1.5)
    assert sites.status.is_refused
    assert (
        "INTERNAL_ERROR. The link has stopped at the message with id 'm-7'" in sites.status.reason
    )
