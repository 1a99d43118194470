"""The offset and the count of a shovel survive pauses, crashes and failovers."""

import pytest
from pamqp.commands import Basic

from amqbroker.management.parameters import clear_parameter, set_paused
from tests.support.cluster.memory import MemoryCluster
from tests.support.links.network import controller_of
from tests.support.links.sites import FAR, FULL, Sites, numbers

STREAM = {"x-queue-type": "stream"}
FIRST = {"x-stream-offset": "first"}
PERSISTENT = Basic.Properties(delivery_mode=2)


def pause(sites, is_paused=True):
    set_paused(controller_of(sites.sites["here"]), "/", "shovel", "s", is_paused)
    sites.advance(0.3)


def crash(sites):
    here = sites.sites["here"]
    if isinstance(here, MemoryCluster):
        here.nodes[here.administered.cluster.node_id].stop()
    else:
        here.restart(clean=False)
    sites.advance(6)


@pytest.mark.parametrize("start", ["first", "next"])
def test_a_stream_shovel_continues_after_a_pause(sites, start):
    sites.pull(src_consumer_args={"x-stream-offset": start})
    sites.send(sites.far, numbers(3))
    pause(sites)
    sites.send(sites.far, numbers(5)[3:])
    pause(sites, False)
    assert sites.here.get_bodies("out") == numbers(5)


@pytest.mark.parametrize("is_cluster", [False, True])
def test_a_stream_shovel_continues_after_a_crash(is_cluster):
    sites = Sites(here=MemoryCluster() if is_cluster else None)
    sites.push(src_uri=FAR, src_consumer_args=FIRST)
    sites.send(sites.far, numbers(3))
    sites.advance(1.6)
    crash(sites)
    sites.send(sites.far, [b"3"])
    assert sites.far.get_bodies("out") == numbers(4)


@pytest.mark.parametrize("is_cluster", [False, True])
def test_the_delete_after_count_survives_a_crash(is_cluster):
    sites = Sites(here=MemoryCluster() if is_cluster else None)
    sites.far.declare_queue("out", arguments={**FULL, "x-max-length": 3})
    sites.push(src_uri=FAR, src_delete_after=5)
    sites.send(sites.far, numbers(9), properties=PERSISTENT)
    sites.advance(0.5)
    crash(sites)
    moved = sites.far.get_bodies("out")
    sites.advance(3)
    assert moved + sites.far.get_bodies("out") == numbers(5)
    assert sites.statuses("here") == []


@pytest.mark.parametrize("length", [2, 4, 7])
def test_a_recreated_stream_is_copied_from_its_start(sites, length):
    sites.pull(src_consumer_args=FIRST)
    sites.send(sites.far, numbers(4))
    pause(sites)
    sites.far.delete_queue("in")
    sites.far.declare_queue("in", durable=True, arguments=STREAM)
    new = [b"new " + body for body in numbers(length)]
    sites.send(sites.far, new)
    pause(sites, False)
    sites.advance(12)
    assert sites.here.get_bodies("out") == numbers(4) + new
    assert "the source stream was replaced" in sites.log()


def test_a_new_shovel_with_the_same_name_starts_afresh(sites):
    sites.pull(src_consumer_args=FIRST)
    sites.send(sites.far, numbers(2))
    clear_parameter(controller_of(sites.sites["here"]), "/", "shovel", "s")
    sites.run()
    sites.pull(src_consumer_args=FIRST)
    assert sites.here.get_bodies("out") == numbers(2) * 2


@pytest.mark.parametrize("arguments", [STREAM, {}])
@pytest.mark.parametrize("interruption", ["cut", "pause", "crash"])
def test_a_shovel_without_an_offset_skips_nothing(sites, arguments, interruption):
    copied = Basic.Properties(headers={"x-stream-offset": 7})
    sites.far.declare_queue("in", durable=True, arguments=arguments)
    sites.push(src_uri=FAR)
    sites.send(sites.far, numbers(3), properties=copied)
    sites.advance(1.6)
    if interruption == "cut":
        sites.cut()
    else:
        pause(sites)
    sites.send(sites.far, numbers(5)[3:], properties=copied)
    if interruption == "crash":
        crash(sites)
    pause(sites, False)
    sites.advance(1.1)
    assert sites.far.get_bodies("out") == numbers(5)


@pytest.mark.parametrize("is_cluster", [False, True])
def test_a_local_stream_is_recognised_before_its_first_message(is_cluster):
    sites = Sites(here=MemoryCluster() if is_cluster else None)
    sites.here.declare_queue("in", durable=True, arguments=STREAM)
    sites.push()
    pause(sites)
    sites.send(sites.here, numbers(3))
    pause(sites, False)
    assert sites.far.get_bodies("out") == numbers(3)


def test_a_shovel_without_an_offset_reads_a_queue_that_replaces_its_stream(sites):
    sites.far.declare_queue("in", durable=True, arguments=STREAM)
    sites.pull()
    sites.send(sites.far, [b"0"])
    sites.cut()
    sites.advance(1.1)
    sites.far.delete_queue("in")
    sites.advance(2)
    sites.send(sites.far, [b"1"])
    assert sites.here.get_bodies("out") == numbers(2)
