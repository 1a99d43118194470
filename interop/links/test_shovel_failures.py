"""Shovels whose connections, source or destination fail."""

import pytest

from interop.links.parameters import pull, push
from interop.links.sites import check, numbers, until


def test_a_shovel_falls_back_to_the_next_uri(local, remote, proxy):
    proxy.is_accepting = False
    assert push(local, remote, dest_uri=[proxy.uri, remote.uri])["dest_uri"] == remote.public_uri


def test_a_shovel_resends_messages_whose_confirms_are_lost(local, remote, proxy):
    push(local, remote, dest_uri=proxy.uri)
    # amqbroker sends only as many messages at once as have been confirmed.
    local.publish("in", numbers(10))
    remote.bodies("out", 10)
    until(lambda: local.get(f"queues/{local.vhost}/in").get("messages") == 0)
    proxy.drops_replies = True
    local.publish("in", numbers(5))
    until(lambda: remote.count("out") == 5)
    proxy.cut()
    assert remote.bodies("out", 10) == numbers(5) * 2


def test_a_shovel_retries_messages_that_a_full_queue_rejects(local, remote):
    remote.queue("out", {"x-max-length": 2, "x-overflow": "reject-publish"})
    push(local, remote)
    local.publish("in", numbers(5))
    assert sorted(remote.bodies("out", 1)[0] for _ in range(5)) == numbers(5)


def test_a_shovel_redeclares_a_deleted_source(local, remote):
    pull(local, remote)
    remote.channel.queue_delete("in")
    until(lambda: remote.inspect("in"))
    remote.publish("in")
    local.take("out")


@pytest.mark.amqbroker_only
def test_a_shovel_redeclares_a_deleted_destination(local, remote):
    """RabbitMQ discards the messages, and reports the shovel as running."""
    push(local, remote)
    remote.channel.queue_delete("out")
    local.publish("in", numbers(3))
    assert remote.bodies("out", 3) == numbers(3)


@pytest.mark.amqbroker_only
@pytest.mark.parametrize("failure", ["missing exchange", "full queue"])
def test_failing_destination_does_not_use_up_the_delivery_limit(local, remote, failure):
    """RabbitMQ requeues the message after each failure, until the source dead-letters it."""
    remote.queue("out")
    if failure == "full queue":
        keys = {}
        check(remote.policy({"max-length": 1, "overflow": "reject-publish"}, "^out$", "queues"))
        remote.publish("out", ["filler"])
    else:
        keys = {"dest_queue": None, "dest_exchange": "late"}
    local.queue("dead")
    limits = {"x-queue-type": "quorum", "x-delivery-limit": 0}
    local.queue("in", {**limits, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
    local.publish("in")
    push(local, remote, wait=False, **keys)
    assert local.shovel_in_state("blocked", "terminated")["reason"]
    assert local.settles_at("dead", 0)
    if failure == "full queue":
        assert remote.bodies("out", 1) == ["filler"]
    else:
        # Create the exchange together with its route, so that the message is never unroutable.
        remote.channel.queue_bind("out", "amq.fanout")
        remote.exchange("late", arguments={"alternate-exchange": "amq.fanout"})
    assert remote.bodies("out", 1) == ["m"]
