"""The explanation shown for queues whose leader is down."""

from amqbroker.management.listings.down_queues import LEADER_ONLY_COLUMNS, down_queues_notice


def test_a_down_queue_shows_its_definition_but_no_statistics() -> None:
    assert {"messages", "consumers", "ready_samples"} <= LEADER_ONLY_COLUMNS
    assert not LEADER_ONLY_COLUMNS & {
        "name",
        "vhost",
        "type",
        "durable",
        "arguments",
        "state",
        "leader",
    }


def test_the_down_queues_notice_names_the_node() -> None:
    assert (
        down_queues_notice(1, "b")
        == "1 queue is down: the messages are on node b, which is not running"
    )
    assert down_queues_notice(2, "b").startswith("2 queues are down")
