"""An administrator's deletion of an exchange spares the messages of other nodes' partitions."""

import pytest

from tests.support.admin.control import ask, error_of
from tests.support.cluster.zookeeper import is_installed

pytestmark = [pytest.mark.long, pytest.mark.skipif(not is_installed(), reason="needs ZooKeeper")]


def test_the_command_is_refused_while_any_partition_has_a_message(cluster):
    a, b, _ = cluster.start_all()
    ch = a.channel()
    ch.declare_exchange("orders", "x-consistent-hash", durable=True, arguments={"x-partitions": 3})
    for name in ("orders-0", "orders-1", "orders-2"):
        ch.fill(name, b"job")
        _, text = error_of(ask(b, "delete_exchange", vhost="/", name="orders"))
        assert f"has messages in its partition '{name}'" in text
        assert ch.purge(name) == 1
    assert "error" not in ask(b, "delete_exchange", vhost="/", name="orders")
    assert not ch.queue_exists("orders-0")
