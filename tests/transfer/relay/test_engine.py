"""Each link runs on exactly one node, and follows its definition and its queue's leader."""

import pytest
from pamqp.commands import Basic

from amqbroker.core.definitions import encoding
from amqbroker.management import policies
from amqbroker.management.access import vhosts
from amqbroker.management.definitions.export import export_items
from amqbroker.management.definitions.importer import DefinitionsImport
from amqbroker.management.errors import ManagementError
from amqbroker.management.parameters import (
    clear_parameter,
    import_parameter,
    set_paused,
)
from tests.support.cluster.memory import MemoryCluster
from tests.support.links.sites import FAR, Sites, numbers, shovel_value

PERSISTENT = Basic.Properties(delivery_mode=2)


def runners(cluster):
    return [node.name for node in cluster.up() if node.node.relay.has_links()]


def test_a_changed_parameter_restarts_the_link(sites):
    sites.push()
    sites.push(dest_queue="other")
    sites.send(sites.here, [b"m"])
    assert (sites.far.get_bodies("out"), sites.far.get_bodies("other")) == ([], [b"m"])


def test_links_start_again_after_a_crash(sites):
    sites.pull()
    sites.sites["here"].restart(clean=False)
    sites.send(sites.far, [b"m"])
    assert sites.channel("here").get_bodies("out") == [b"m"]


def test_a_deleted_virtual_host_stops_its_links(sites):
    sites.push(src_uri=FAR)
    vhosts.delete_vhost(sites.sites["here"].node.broker, "/")
    sites.advance(0.1)
    assert sites.wires == []


def test_a_parameter_from_an_older_release_waits_to_be_resumed(sites):
    here = sites.sites["here"]
    value = '{"src-uri": "amqp://far", "src-queue": "in", "dest-uri": "amqp://"}'
    key = encoding.parameter_key("/", "shovel", "s")
    here.node.broker.journal.define(key, encoding.parameter_value(value))
    here.restart(clean=True)
    sites.push(src_uri="amqp://far", dest_uri="amqp://", dest_queue=None, reconnect_delay=None)
    assert (sites.status.state, sites.wires) == ("paused", [])
    assert "shovel 's' in vhost '/' is paused" in sites.log()
    set_paused(here.node.broker, "/", "shovel", "s", False)
    sites.run()
    assert sites.status.state == "running"


def test_an_import_does_not_resume_a_paused_link(sites):
    broker = sites.sites["here"].node.broker
    import_parameter(broker, "/", "shovel", "s", shovel_value(), paused=True)
    import_parameter(broker, "/", "shovel", "s", shovel_value())
    sites.run()
    assert sites.status.state == "paused"


def test_exported_definitions_keep_a_link_paused(sites):
    broker = sites.sites["here"].node.broker
    import_parameter(broker, "/", "shovel", "s", shovel_value(), paused=True)
    exported = [item for section, item in export_items(broker) if section == "parameters"]
    clear_parameter(broker, "/", "shovel", "s")
    restore = DefinitionsImport(broker, {"parameters": exported})
    list(restore.check())
    list(restore.apply())
    sites.run()
    assert (sites.status.state, restore.notes) == ("paused", [])


def test_pausing_an_unknown_link_names_it(sites):
    with pytest.raises(ManagementError, match="no shovel 'typo' in vhost '/'"):
        set_paused(sites.sites["here"].node.broker, "/", "shovel", "typo", True)


def test_a_link_follows_the_leader_through_a_failover_without_duplicates():
    cluster = MemoryCluster()
    sites = Sites(here=cluster)
    for broker in (cluster.administered, sites.sites["far"].node.broker):
        policies.set_policy(broker, "/", "ids", "", {"link-ids": True}, 0, "queues")
    sites.here.declare_queue("in", durable=True, arguments={"x-queue-type": "quorum"})
    sites.push()
    leader = cluster.administered.vhosts["/"].queues["in"].leader
    assert runners(cluster) == [leader]
    sites.wires[0].delays_replies = True
    sites.send(sites.here, numbers(3), properties=PERSISTENT)
    cluster.nodes[leader].stop()
    sites.send(sites.here, [b"last"], properties=PERSISTENT)
    sites.advance(6)
    assert runners(cluster) == [cluster.administered.vhosts["/"].queues["in"].leader]
    assert sites.far.get_bodies("out") == [*numbers(3), b"last"]


@pytest.mark.long
def test_an_isolated_node_closes_its_links():
    cluster = MemoryCluster()
    sites = Sites(here=cluster)
    sites.push(src_uri=FAR)
    [first] = runners(cluster)
    cluster.cuts = {frozenset((first, other)) for other in cluster.nodes if other != first}
    cluster.without_register = {first}
    sites.advance(10)
    [second] = runners(cluster)
    assert (second != first, len(sites.wires)) == (True, 2)


def test_a_temporary_link_reaches_a_queue_on_another_node_and_deletes_itself():
    cluster = MemoryCluster()
    sites = Sites(here=cluster)
    queues = cluster.administered.vhosts["/"].queues
    client = cluster.nodes["b" if cluster.administered.cluster.node_id == "a" else "a"]
    cluster.front = client
    sites.channel("here").declare_queue("in", durable=True)
    assert queues["in"].leader == client.name
    sites.here.fill("in", *numbers(3))
    sites.push(src_delete_after=2)
    sites.advance(0.5)
    assert (sites.far.get_bodies("out"), sites.here.get_bodies("in")) == (numbers(2), [b"2"])
    assert sites.statuses("here") == []


def test_a_link_that_moves_because_its_queue_was_deleted_costs_no_delivery_attempt():
    cluster = MemoryCluster()
    sites = Sites(here=cluster)
    cluster.front = cluster.nodes["b" if cluster.administered.cluster.node_id == "a" else "a"]
    sites.channel("here").declare_queue("out", durable=True)
    sites.far.declare_queue("in", durable=True, arguments={"x-delivery-limit": 0})
    sites.pull(reconnect_delay=60)
    assert runners(cluster) == [cluster.front.name]
    sites.far.publish(b"m", key="in")
    sites.here.delete_queue("out")
    sites.advance(1.0)
    assert sites.here.get_bodies("out") == [b"m"]
    assert runners(cluster) == [cluster.administered.vhosts["/"].queues["out"].leader]


def test_a_tiny_reconnect_delay_does_not_make_the_node_spin(sites):
    sites.unreachable.add("far")
    sites.push(reconnect_delay=1e-300)
    node = sites.sites["here"].node
    assert sites.status.state == "terminated"
    assert node.relay.deadline > node.broker.now + 0.01


def test_the_retry_of_one_link_does_not_wake_the_others(sites):
    sites.push()
    failing = shovel_value(dest_uri="amqp://nowhere", reconnect_delay=0.1)
    sites.set_parameter("here", "shovel", "failing", failing)
    sites.advance(1)
    node = sites.sites["here"].node
    hosts = []
    for _ in range(20):
        node.broker.now = node.relay.deadline
        node.relay.run_turn()
        for connection in node.relay.take_connections():
            hosts.append(connection.uri.host)
            if connection.uri.host == "nowhere":
                connection.on_lost("refused")
        node.relay.run_turn()
    assert hosts.count("far") < hosts.count("nowhere") / 2
