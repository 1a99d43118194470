"""Publishers over a user or virtual host rate limit are throttled in round-robin order."""

import pytest

from amqbroker.management.access.users import clear_user_limits, list_user_limits, set_user_limits
from amqbroker.management.access.vhosts import set_vhost_limits
from amqbroker.management.errors import ManagementError
from amqbroker.management.listings.connections import connection_state
from amqbroker.releases import FIRST_RELEASE_BY_FEATURE
from tests.semantics.conftest import Bench
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.versions import CURRENT_RELEASE, PREVIOUS_VERSION, run_version
from tests.support.node import MemoryNode
from tests.support.transports import NodeBroker


@pytest.fixture(params=[NodeBroker, MemoryCluster])
def bench(request):
    return Bench(request.param())


def publishers(bench, count, messages, user="guest", password="guest"):
    """Open `count` connections in confirm mode, and publish a burst on each."""
    found = []
    for _ in range(count):
        ch = bench.connect(user, password).open_channel()
        ch.confirm()
        found.append(ch)
    for ch in found:
        for _ in range(messages):
            ch.publish(b"m" * 10, key="mine-q")
    return found


def ready(bench):
    return bench.channel().declare_queue("mine-q", passive=True).message_count


@pytest.mark.long
def test_a_users_connections_share_a_rate_limit_that_spares_other_users(bench):
    bench.channel().declare_queue("mine-q", durable=True)
    set_user_limits(bench.administered, "guest", {"max-publish-rate": 100})
    bench.broker.run()
    limited = publishers(bench, 5, 100)
    bench.advance(2.0)
    assert ready(bench) == pytest.approx(200, rel=0.05)
    # Every connection got a fair share.
    shares = [client_of(bench, ch).channels[1].traffic.published for ch in limited]
    assert min(shares) >= 30
    assert connection_state(client_of(bench, limited[0])) == "flow"
    (free,) = publishers(bench, 1, 100, "impersonator", "impersonator-pw")
    free.expect_confirms(100)
    bench.advance(3.5)
    for ch in limited:
        ch.expect_confirms(100)


def client_of(bench, ch):
    """Return the broker's object for a channel's connection."""
    name = ch.peer.transport._id
    return bench.node.node.registry.clients[name]


@pytest.mark.parametrize("limits", [{"max-publish-rate": 0}, {"max-publish-byte-rate": 1}])
def test_a_changed_rate_limit_takes_effect_immediately(bench, limits):
    bench.channel().declare_queue("mine-q", durable=True)
    set_vhost_limits(bench.administered, "/", limits)
    bench.broker.run()
    (ch,) = publishers(bench, 1, 10)
    bench.advance(5.0)
    assert ready(bench) <= 1
    set_vhost_limits(bench.administered, "/", {})
    bench.advance(0.1)
    ch.expect_confirms(10)


def test_reaching_a_rate_limit_is_logged_once_per_user_or_vhost():
    node = MemoryNode()
    set_user_limits(node.broker, "guest", {"max-publish-rate": 1})
    set_vhost_limits(node.broker, "other", {"max-publish-rate": 1})
    for user, vhost in (("guest", "/"), ("stranger", "other")):
        ch = node.connect(user, vhost).open_channel()
        for _ in range(5):
            ch.publish(key="nowhere")
        node.advance(3.0)
    lines = [line for line in node.log_lines if "publish rate limit" in line]
    assert [line.partition(" has ")[0] for line in lines] == ["user 'guest'", "vhost 'other'"]


def test_force_closing_a_throttled_connection_discards_its_input(bench):
    bench.channel().declare_queue("mine-q", durable=True)
    set_user_limits(bench.administered, "guest", {"max-publish-rate": 0})
    bench.broker.run()
    (ch,) = publishers(bench, 1, 10)
    client_of(bench, ch).force_close("enough")
    bench.advance(1.0)
    assert bench.node.node.registry.throttled_clients == []
    clear_user_limits(bench.administered, "guest")
    bench.advance(1.0)
    assert ready(bench) == 0


def test_rate_limits_survive_a_restart():
    bench = Bench(MemoryCluster())
    limits = {"max-publish-rate": 5, "max-publish-byte-rate": 1000}
    set_user_limits(bench.administered, "guest", limits)
    bench.broker.run()
    bench.broker.restart(clean=False)
    assert list_user_limits(bench.administered, "guest") == [{"user": "guest", "limits": limits}]


def test_a_rate_limit_is_refused_while_an_older_node_runs(monkeypatch):
    monkeypatch.setitem(FIRST_RELEASE_BY_FEATURE, "max-publish-rate", CURRENT_RELEASE)
    cluster = MemoryCluster()
    run_version(cluster, "b", PREVIOUS_VERSION)
    with pytest.raises(ManagementError, match="max-publish-rate: node 'node-b' runs"):
        set_user_limits(cluster.administered, "guest", {"max-publish-rate": 5})
