"""The list of links has exactly one row per link, whatever the nodes report about it."""

from amqbroker.management import links
from amqbroker.management.parameters import set_parameter
from tests.support.links.parameters import SHOVEL
from tests.support.node import MemoryNode


def test_link_rows_merge_the_reports_of_the_nodes_with_the_link_definitions():
    node = MemoryNode()
    broker, relay = node.broker, node.node.relay
    for name in ("twice", "unreported", "deleted"):
        set_parameter(broker, "/", "shovel", name, SHOVEL)
    node.advance(1)
    deleted, twice, _ = links.local_rows(broker, relay, "")
    stale = {**twice, "state": "terminated", "node": "old"}
    specs = links.defined_links(broker, relay, "/")[1:]
    rows = links.merged_rows(broker, relay, specs, [stale, twice, stale, deleted])
    assert [(row["name"], row["state"], row["node"]) for row in rows] == [
        ("twice", "running", broker.name),
        ("unreported", "starting", ""),
    ]
