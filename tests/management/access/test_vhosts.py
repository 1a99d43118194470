"""Creating, changing and deleting virtual hosts at run time."""

from collections.abc import Callable

import pytest
from pamqp.commands import Connection, Queue

from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.management.access import users, vhosts
from amqbroker.management.errors import BAD_ARGUMENT, NOT_FOUND, ManagementError
from tests.support.default_node import DefaultNode, hash_of
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Peer


@pytest.fixture
def filled(node: DefaultNode) -> DefaultNode:
    """A node with the virtual host `v`, and `ann` who may do everything in it."""
    vhosts.add_vhost(node.broker, "v", "for tests", ["t1", "t2"], "quorum")
    node.add("ann", vhost="v")
    return node


def test_a_new_vhost_has_the_default_exchanges_and_survives_a_crash(filled: DefaultNode) -> None:
    ch = filled.connect("ann", "v").open_channel()
    ch.declare_queue("q", durable=True)
    ch.bind("q", "amq.topic", "a.#")
    ch.fill("q", b"1", properties=PERSISTENT)
    filled.crash()
    ch = filled.connect("ann", "v").open_channel()
    assert ch.must_get("q", no_ack=True).body == b"1"
    ch.publish(b"2", exchange="amq.topic", key="a.b")
    ch.wait_ready("q", 1)
    row = {
        "name": "v",
        "description": "for tests",
        "tags": ["t1", "t2"],
        "default_queue_type": "quorum",
        "tracing": False,
        "protected_from_deletion": False,
    }
    assert vhosts.list_vhosts(filled.broker)[1] == row


def test_adding_an_existing_vhost_updates_only_the_given_fields(filled: DefaultNode) -> None:
    vhosts.add_vhost(filled.broker, "v", description="other")
    vhost = filled.broker.vhosts["v"]
    assert (vhost.description, vhost.tags, vhost.default_queue_type) == (
        "other",
        ("t1", "t2"),
        "quorum",
    )
    vhosts.add_vhost(filled.broker, "v", tags=[], default_queue_type="classic")
    assert (vhost.description, vhost.tags, vhost.default_queue_type) == ("other", (), "classic")


def test_the_default_queue_type_applies_only_to_compatible_queues(filled: DefaultNode) -> None:
    ch = filled.connect("ann", "v").open_channel()
    ch.declare_queue("durable", durable=True)
    ch.declare_queue("transient")
    ch.declare_queue("mine", exclusive=True)
    ch.declare_queue("classic", durable=True, arguments={"x-queue-type": "classic"})
    queues = filled.broker.vhosts["v"].queues
    assert {name: queue.arguments for name, queue in queues.items()} == {
        "durable": {"x-queue-type": "quorum"},
        "transient": {},
        "mine": {},
        "classic": {"x-queue-type": "classic"},
    }
    ch.declare_queue("durable", durable=True)


def test_the_default_queue_type_can_be_stream(filled: DefaultNode) -> None:
    vhosts.update_vhost(filled.broker, "v", default_queue_type="stream")
    ch = filled.connect("ann", "v").open_channel()
    ch.declare_queue("durable", durable=True)
    ch.declare_queue("transient")
    queues = filled.broker.vhosts["v"].queues
    assert (queues["durable"].type.name, queues["transient"].type.name) == ("stream", "classic")


def test_deleting_a_vhost_removes_its_objects_and_connections(filled: DefaultNode) -> None:
    broker = filled.broker
    users.set_topic_permissions(broker, "v", "ann", "x", "", "")
    peer, other = filled.connect("ann", "v"), filled.connect()
    ch = peer.open_channel()
    ch.declare_queue("q", durable=True)
    ch.declare_queue("mine", exclusive=True)
    ch.declare_exchange("x", durable=True, auto_delete=True)
    ch.declare_exchange("y", durable=True)
    ch.bind("q", "x", "k")
    ch.bind_exchange("y", "x")
    ch.fill("q", b"1", properties=PERSISTENT)
    ch.consume("q")
    ch.expect_delivery(b"1")
    broker.journal.define(encoding.POLICY_KIND + b"\1v\1p", encoding.encode({}))
    vhosts.delete_vhost(broker, "v")
    filled.run()
    peer.expect_connection_close(320, "CONNECTION_FORCED - vhost 'v' is deleted")
    assert other.is_alive()
    assert users.list_user_permissions(broker, "ann") == []
    filled.crash()
    broker = filled.broker
    assert list(broker.vhosts) == ["/"]
    assert users.list_user_permissions(broker, "ann") == []
    assert users.list_user_topic_permissions(broker, "ann") == []
    assert not [key for key in broker.journal.definitions if key[:1] == encoding.POLICY_KIND]
    vhosts.add_vhost(broker, "v")
    users.set_permissions(broker, "v", "ann", ".*", ".*", ".*")
    ch = filled.connect("ann", "v").open_channel()
    assert not ch.queue_exists("q")
    assert not ch.exchange_exists("y")


@pytest.mark.parametrize("has_topics", [False, True])
def test_a_recreated_vhost_inherits_no_permissions(node: DefaultNode, has_topics: bool) -> None:
    vhosts.add_vhost(node.broker, "v")
    users.add_user(node.broker, "bob", hash_of("bob-pw"))
    if has_topics:
        users.set_topic_permissions(node.broker, "v", "bob", "x", ".*", ".*")
    else:
        users.set_permissions(node.broker, "v", "bob", ".*", ".*", ".*")
    vhosts.delete_vhost(node.broker, "v")
    node.crash()
    vhosts.add_vhost(node.broker, "v")
    assert users.list_user_permissions(node.broker, "bob") == []
    assert users.list_user_topic_permissions(node.broker, "bob") == []


def test_a_deleted_default_vhost_stays_deleted(node: DefaultNode) -> None:
    vhosts.delete_vhost(node.broker, "/")
    node.crash()
    assert vhosts.list_vhosts(node.broker) == []
    peer = Peer(node.transport())
    peer.greet()
    peer.log_in()
    peer.tune_ok()
    peer.send(0, Connection.Open("/"))
    peer.expect_connection_close(530, "NOT_ALLOWED - vhost / not found")


def test_vhost_limits_apply_immediately_and_can_be_cleared(node: DefaultNode) -> None:
    broker = node.broker
    ch = node.channel()
    ch.declare_queue("q1")
    vhosts.set_vhost_limits(broker, "/", {"max-connections": 1, "max-queues": 1})
    ch.fails(
        Queue.Declare(queue="q2"),
        406,
        "PRECONDITION_FAILED - cannot declare queue 'q2': queue limit in vhost '/' (1) is reached",
    )
    ch.declare_queue("q1")
    second = Peer(node.transport())
    second.greet()
    second.log_in()
    second.tune_ok()
    second.send(0, Connection.Open("/"))
    second.expect_connection_close(
        530,
        "NOT_ALLOWED - access to vhost '/' refused for user 'guest': connection limit (1) is "
        "reached",
    )
    limits = {"max-connections": 1, "max-queues": 1}
    assert vhosts.list_vhost_limits(broker) == [{"vhost": "/", "limits": limits}]
    vhosts.set_vhost_limits(broker, "/", {"max-queues": 0})
    assert vhosts.list_vhost_limits(broker, "/") == [{"vhost": "/", "limits": {"max-queues": 0}}]
    node.connect()
    ch.fails(Queue.Declare(queue="q2"), 406)
    vhosts.clear_vhost_limits(broker, "/")
    assert vhosts.list_vhost_limits(broker) == []
    ch.declare_queue("q2")


CHANGES: dict[str, Callable[[Broker], int]] = {
    "add_vhost": lambda broker: vhosts.add_vhost(broker, "new"),
    "delete_vhost": lambda broker: vhosts.delete_vhost(broker, "v"),
    "set_vhost_limits": lambda broker: vhosts.set_vhost_limits(broker, "v", {"max-queues": 4}),
    "clear_vhost_limits": lambda broker: vhosts.clear_vhost_limits(broker, "v"),
}


def state(broker: Broker) -> object:
    """Return the complete state of all virtual hosts."""
    return vhosts.list_vhosts(broker), vhosts.list_vhost_limits(broker)


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
@pytest.mark.parametrize("clean", [True, False], ids=["clean", "unclean"])
def test_every_vhost_change_survives_a_restart(
    filled: DefaultNode, change: Callable[[Broker], int], clean: bool
) -> None:
    vhosts.set_vhost_limits(filled.broker, "v", {"max-connections": 7})
    before = state(filled.broker)
    position = change(filled.broker)
    assert not filled.broker.is_durable(position)
    after = state(filled.broker)
    assert after != before
    filled.run()
    filled.restart(clean=clean)
    assert state(filled.broker) == after


@pytest.mark.parametrize(
    "action",
    [
        lambda broker: vhosts.delete_vhost(broker, "nowhere"),
        lambda broker: vhosts.set_vhost_limits(broker, "nowhere", {}),
        lambda broker: vhosts.clear_vhost_limits(broker, "nowhere"),
        lambda broker: vhosts.list_vhost_limits(broker, "nowhere"),
    ],
)
def test_actions_on_an_unknown_vhost_are_refused(
    node: DefaultNode, action: Callable[[Broker], object]
) -> None:
    with pytest.raises(ManagementError) as caught:
        action(node.broker)
    assert (caught.value.code, caught.value.text) == (
        NOT_FOUND,
        "Virtual host 'nowhere' does not exist",
    )


@pytest.mark.parametrize(
    ("values", "text"),
    [
        ({"name": ""}, "a virtual host must have a name"),
        ({"name": "v", "tags": [""]}, "a tag must have a name"),
        ({"name": "v", "description": "x" * 4097}, "the description is limited to 4096 bytes"),
        (
            {"name": "v", "default_queue_type": "lazy"},
            "Unsupported default queue type 'lazy': use one of classic, quorum, stream",
        ),
    ],
)
def test_invalid_vhost_fields_are_refused(
    node: DefaultNode, values: dict[str, str], text: str
) -> None:
    with pytest.raises(ManagementError) as caught:
        vhosts.add_vhost(node.broker, **values)
    assert (caught.value.code, caught.value.text) == (BAD_ARGUMENT, text)
    assert list(node.broker.vhosts) == ["/"]


def test_configured_vhosts_are_reset_at_the_next_start() -> None:
    node = MemoryNode()
    broker = node.broker
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    vhosts.set_vhost_limits(broker, "other", {"max-queues": 0})
    vhosts.delete_vhost(broker, "/")
    assert "configuration, which overrides this at the next start" in vhosts.config_warning(
        broker, "/"
    )
    node.run()
    node.restart(clean=False)
    broker = node.broker
    assert vhosts.list_vhost_limits(broker) == []
    ch = node.channel()
    assert not ch.queue_exists("q")
