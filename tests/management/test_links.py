"""Every link has one row, whatever the nodes report."""

from amqbroker.management import links
from amqbroker.management.parameters import set_parameter
from tests.api.test_links import SHOVEL
from tests.core.house import House


def test_reports_are_merged_with_the_definitions():
    house = House()
    broker, relay = house.node.broker, house.node.relay
    for name in ("twice", "unreported", "deleted"):
        set_parameter(broker, "/", "shovel", name, SHOVEL)
    house.advance(1)
    deleted, twice, _ = links.local_rows(broker, relay, "")
    stale = {**twice, "state": "terminated", "node": "old"}
    specs = links.defined_links(broker, relay, "/")[1:]
    rows = links.merged_rows(broker, relay, specs, [stale, twice, stale, deleted])
    assert [(row["name"], row["state"], row["node"]) for row in rows] == [
        ("twice", "running", broker.name),
        ("unreported", "starting", ""),
    ]
