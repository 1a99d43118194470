"""How a shovel declares its queues and consumes from its source."""

import time

import pytest

from interop.links.parameters import pull, push
from interop.links.sites import QUIET_S, numbers, until


def test_a_shovel_declares_only_missing_queues(local, remote):
    local.queue("in", {"x-max-length": 7})
    push(local, remote, src_queue_args={"x-max-length": 1}, dest_queue_args={"x-max-length": 9})
    declared = remote.get(f"queues/{remote.vhost}/out")
    assert declared["durable"]
    assert declared["arguments"]["x-max-length"] == 9
    assert local.get(f"queues/{local.vhost}/in")["arguments"]["x-max-length"] == 7


def test_a_shovel_waits_for_a_predeclared_queue(local, remote):
    if local.version < (4, 0):
        pytest.skip("RabbitMQ 3.13 does not support src-predeclared")
    pull(local, remote, src_predeclared=True, wait=False)
    time.sleep(QUIET_S)
    assert remote.inspect("in") is None
    remote.queue("in")
    remote.publish("in")
    local.take("out")


def test_a_shovel_consumes_with_its_name_prefetch_and_arguments(local, remote):
    pull(local, remote, src_consumer_args={"x-priority": 5})
    [consumer] = until(lambda: remote.get(f"consumers/{remote.vhost}"))
    assert (consumer["prefetch_count"], consumer["arguments"]["x-priority"]) == (1000, 5)
    assert consumer["ack_required"]
    assert not consumer["exclusive"]
    path = f"vhosts/{remote.vhost}/connections"
    until(
        lambda: [each for each in remote.get(path) if each.get("user_provided_name") == "Shovel s"]
    )


@pytest.mark.parametrize(("limit", "moved"), [("queue-length", 10), (4, 4), (0, 0)])
def test_a_shovel_deletes_itself_after_src_delete_after_messages(local, remote, limit, moved):
    local.queue("in")
    local.publish("in", numbers(10))
    push(local, remote, src_delete_after=limit, wait=False)
    until(lambda: not local.has_shovel())
    until(lambda: local.count("in") == 10 - moved and not local.shovels())
    assert remote.bodies("out", moved) + local.bodies("in", 10 - moved) == numbers(10)
