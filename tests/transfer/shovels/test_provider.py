"""Shovel parameters become links that declare their queues and move messages."""

from amqbroker.management.parameters import import_parameter
from amqbroker.transfer.relay.status import PAUSED, idle_status
from amqbroker.transfer.shovels.provider import ShovelProvider
from tests.core.house import Restartable


def test_an_invalid_import_is_paused_with_its_reason():
    broker = Restartable().broker
    import_parameter(broker, "/", "shovel", "s", {})
    [spec] = ShovelProvider().links(broker, broker.vhosts["/"])
    status = idle_status(spec)
    assert (status.state, status.reason) == (PAUSED, 'Key "src-uri" not found in s')
