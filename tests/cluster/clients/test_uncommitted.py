"""Definition changes that were uncommitted when their controller was replaced."""

from random import Random

import pytest
from pamqp.commands import Basic, Channel, Connection, Exchange, Queue, Tx

from amqbroker.core.names import generate_name
from amqbroker.management.errors import ManagementError
from amqbroker.management.session import Session
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote.barriers import BARRIER_TIMEOUT_S
from amqbroker.wire import methods
from tests.support.cluster import at_rest
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.disk_faults import confirmed, contents, has_logged
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import QUORUM, declared, in_sync
from tests.support.messages import PERSISTENT


def replace_controller(cluster):
    """Make `b` the controller. It has received all changes from `a`."""
    members = cluster.register.members
    cluster.register = cluster.register.next(members, "b", cluster.nodes["b"].life)
    for each in cluster.up():
        each.node.cluster.election.request_register_read()
    cluster.run()
    cluster.late = set()
    cluster.advance(3.0)


def running_for_long():
    """Return a cluster whose controller takes no queue of a snapshot for an earlier process's."""
    cluster = MemoryCluster()
    broker(cluster, "a").cluster.queues.awaits_first_snapshot = False
    return cluster


DECLARATIONS = {
    "queue": Queue.Declare(queue="new", durable=True),
    "exclusive queue": Queue.Declare(queue="new", exclusive=True),
    "exchange": Exchange.Declare(exchange="new", durable=True),
    "binding": Queue.Bind(queue="old", exchange="amq.direct", routing_key="new"),
}


@pytest.mark.parametrize("is_lost", [False, True], ids=["received", "lost"])
@pytest.mark.parametrize("kind", DECLARATIONS)
@pytest.mark.parametrize("node", ["a", "c"])
def test_an_uncommitted_declaration_is_repeated_and_only_then_answered(node, kind, is_lost):
    cluster = MemoryCluster()
    others = broker(cluster, "a").cluster
    assert others.is_controller()
    ch = channel(cluster, node)
    ch.declare_queue("old", durable=True)
    cluster.late = {("b", "a"), ("a", "b")} if is_lost else {("b", "a")}
    ch.send(DECLARATIONS[kind])
    cluster.run()
    position = broker(cluster, "a").journal.position
    assert not ch.peer.waiting()
    replace_controller(cluster)
    # Administrative commands look up their outcome by journal position.
    assert others.why_abandoned(position)
    assert not others.why_abandoned(broker(cluster, "a").journal.position + 1)
    assert [frame.name for _, frame in ch.peer.waiting()] == DECLARATIONS[kind].valid_responses
    for name in "abc":
        vhost = broker(cluster, name).vhosts["/"]
        keys = [each.key for each in vhost.exchanges["amq.direct"].bindings()]
        assert "new" in [*vhost.queues, *vhost.exchanges, *keys]
    at_rest.check_nothing_is_under_way(cluster)


NO_WAIT = Queue.Declare(queue="own", exclusive=True, nowait=True)
CONSUME = Basic.Consume(queue="own", consumer_tag="t", nowait=True)
# None stands for a publish.
SEQUENCES = {
    "deletion": [Exchange.Delete(exchange="old")],
    "queue deletion": [Queue.Delete(queue="old")],
    "no-wait": [NO_WAIT],
    "no-wait and a reply": [NO_WAIT, Basic.Qos()],
    "no-wait and a publish": [NO_WAIT, None],
    "no-wait and a consumer": [NO_WAIT, CONSUME],
    "no-wait deletion": [Exchange.Delete(exchange="old", nowait=True)],
    "no-wait queue deletion": [NO_WAIT, Queue.Delete(queue="old", nowait=True), None],
}


@pytest.mark.parametrize("is_lost", [False, True], ids=["received", "lost"])
@pytest.mark.parametrize("sequence", SEQUENCES)
def test_a_client_notices_nothing_of_a_lost_change(sequence, is_lost):
    cluster, commands = MemoryCluster(), SEQUENCES[sequence]
    ch = channel(cluster, "a")
    ch.declare_exchange("old")
    ch.declare_queue("old", durable=True)
    cluster.late = {("b", "a"), ("a", "b")} if is_lost else {("b", "a")}
    for command in commands:
        ch.send(command) if command else ch.publish(b"m", key="own")
    replace_controller(cluster)
    answered = [each for each in commands if each and not getattr(each, "nowait", False)]
    replies = [each.valid_responses[0] for each in answered]
    assert [frame.name for _, frame in ch.peer.waiting()] == replies
    for node in "abc":
        vhost = broker(cluster, node).vhosts["/"]
        assert ("own" in vhost.queues) == (NO_WAIT in commands)
        assert ("old" in vhost.queues and "old" in vhost.exchanges) == ("deletion" not in sequence)
    if NO_WAIT in commands:
        own = queue(cluster, "a", "own")
        assert own.ready_count() == commands.count(None)
        assert len(own.consumers.all) == commands.count(CONSUME)


@pytest.mark.parametrize("is_lost", [False, True], ids=["received", "lost"])
@pytest.mark.parametrize("exclusive", [False, True])
def test_a_repeated_declaration_leaves_one_server_named_queue(exclusive, is_lost):
    cluster = running_for_long()
    ch, other = channel(cluster, "a"), channel(cluster, "a")
    both_ways = {("b", "a"), ("a", "b")}
    cluster.late = both_ways if is_lost else {("b", "a")}
    ch.send(Queue.Declare(exclusive=exclusive))
    cluster.late = both_ways
    other.send(DECLARATIONS["exchange"])
    replace_controller(cluster)
    name = ch.expect(Queue.DeclareOk).queue
    assert [list(broker(cluster, each).vhosts["/"].queues) for each in "abc"] == [[name]] * 3


SERVER_NAMED = {
    "plain": {},
    "durable": {"durable": True},
    "auto-delete": {"auto_delete": True},
    "durable auto-delete": {"durable": True, "auto_delete": True},
    "exclusive": {"exclusive": True},
}


@pytest.mark.parametrize("fault", ["new controller", "reset"])
@pytest.mark.parametrize("kind", SERVER_NAMED)
@pytest.mark.parametrize("node", "bc")
def test_a_forwarded_declaration_keeps_its_name_when_it_is_repeated(node, kind, fault):
    cluster = running_for_long()
    ch = channel(cluster, node)
    cluster.late = {("b", "a")} if fault == "new controller" and node == "c" else {("a", node)}
    ch.send(Queue.Declare(**SERVER_NAMED[kind]))
    cluster.run()
    assert len(broker(cluster, "a").vhosts["/"].queues) == 1
    assert not ch.peer.waiting()
    if fault == "reset":
        cluster.nodes[node].node.cluster.connection_closed("a", cluster.now)
        cluster.late = set()
        cluster.advance(1.0)
    else:
        replace_controller(cluster)
    name = ch.expect(Queue.DeclareOk).queue
    assert [list(broker(cluster, each).vhosts["/"].queues) for each in "abc"] == [[name]] * 3
    ch.consume(name)


def test_several_no_wait_declarations_keep_their_names():
    cluster = running_for_long()
    ch = channel(cluster, "a")
    cluster.late = {("b", "a")}
    for _ in range(2):
        ch.send(Queue.Declare(nowait=True))
    names = set(broker(cluster, "a").vhosts["/"].queues)
    cluster.late.add(("a", "b"))
    ch.send(DECLARATIONS["exchange"])
    replace_controller(cluster)
    ch.expect(Exchange.DeclareOk)
    assert [set(broker(cluster, each).vhosts["/"].queues) for each in "abc"] == [names] * 3


def test_an_older_controller_names_the_queue_itself():
    cluster = MemoryCluster()
    broker(cluster, "c").cluster.nodes.election.neighbours["a"].version = "0.11.0"
    broker(cluster, "a").random.seed(1)
    ch = channel(cluster, "c")
    ch.send(Queue.Declare(durable=True, auto_delete=True))
    found = queue(cluster, "c", ch.expect(Queue.DeclareOk).queue)
    assert (found.name, found.durable) == (generate_name("amq.gen", Random(1)), True)


@pytest.mark.parametrize("name", ["", "\n"])
def test_equal_declarations_get_different_names_that_no_client_may_declare(name):
    cluster = MemoryCluster()
    ch, frame = channel(cluster, "c"), methods.QueueDeclare(queue=name)
    for _ in range(2):
        ch.send(frame)
    names = {ch.expect(Queue.DeclareOk).queue for _ in range(2)}
    assert len(names) == 2
    ch.send(Queue.Declare(queue=names.pop()))
    assert ch.expect(Channel.Close).reply_code == 403


@pytest.mark.parametrize("hangs_up", [False, True])
@pytest.mark.parametrize("node", "ac")
def test_publishes_behind_a_slow_declaration_outlive_their_connection(node, hangs_up):
    cluster = MemoryCluster()
    ch = channel(cluster, node)
    ch.declare_queue("old")
    cluster.register_is_away, cluster.hung = True, {"b"}
    ch.send(Queue.Declare(queue="new", durable=True, nowait=True))
    ch.publish(b"m", key="old")
    ch.peer.send(0, Connection.Close(200, "", 0, 0))
    cluster.advance(BARRIER_TIMEOUT_S + 0.5)
    ch.peer.expect(Connection.CloseOk)
    if hangs_up:
        ch.peer.drop()
    cluster.register_is_away = False
    cluster.wake()
    cluster.advance(3.0)
    assert not list(registry_of(broker(cluster, node)).local_clients())
    assert not ch.peer.waiting()
    assert channel(cluster, node).get_bodies("old") == [b"m"]
    at_rest.check_nothing_is_under_way(cluster)


def test_a_controller_that_wakes_up_replaced_makes_no_change_of_its_own():
    cluster = MemoryCluster()
    ch = channel(cluster, "a")
    ch.declare_exchange("old")
    cluster.hung = {"a"}
    cluster.advance(1.7)
    cluster.register = cluster.register.next(cluster.register.members, "b", cluster.nodes["b"].life)
    ch.send(Exchange.Delete(exchange="old"))
    cluster.wake()
    cluster.advance(1.5)
    ch.expect(Exchange.DeleteOk)


def test_a_commit_behind_an_uncommitted_change_is_answered():
    cluster = MemoryCluster()
    ch = channel(cluster, "a")
    ch.declare_queue("q", durable=True)
    ch.send(Tx.Select())
    ch.expect(Tx.SelectOk)
    cluster.late = {("b", "a")}
    channel(cluster, "a").send(DECLARATIONS["queue"])
    ch.publish(b"m", key="q", properties=PERSISTENT)
    ch.send(Tx.Commit())
    assert not ch.peer.waiting()
    replace_controller(cluster)
    ch.expect(Tx.CommitOk)
    assert channel(cluster, "b").get_bodies("q") == [b"m"]


def test_a_command_in_flight_is_executed_after_its_proxy_is_aborted():
    """The command must be retried although neither the leader nor the controller changes."""
    cluster = MemoryCluster()
    leading = broker(cluster, "b")
    channel(cluster, "b").declare_queue("q", durable=True)
    ch = channel(cluster, "c")
    ch.fill("q", b"1", b"2")
    ch.must_get("q", no_ack=True)
    cluster.late = {("c", "b")}
    ch.send(Basic.Get(queue="q", no_ack=True))
    proxy = next(client for client in registry_of(leading).clients.values() if client.proxy_for)
    leading.cluster.sessions.abort_proxy(proxy)
    assert proxy not in registry_of(leading).clients.values()
    cluster.run()
    cluster.late = set()
    cluster.advance(0.5)
    assert [item.body for _, item in ch.peer.waiting()] == [b"2"]


@pytest.mark.parametrize("consumes", [False, True])
def test_a_proxy_keeps_its_consumer_or_delivery_while_a_declaration_is_repeated(consumes):
    """The controller is replaced, but the old controller's node still leads the queue."""
    cluster = MemoryCluster()
    leading, ch = channel(cluster, "a"), channel(cluster, "c")
    leading.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    if consumes:
        ch.consume("q")
    else:
        leading.publish(b"m", key="q")
        ch.must_get("q")
    cluster.late = {("b", "a")}
    ch.send(Queue.Declare(queue="new", durable=True))
    cluster.run()
    replace_controller(cluster)
    ch.expect(Queue.DeclareOk)
    kept = queue(cluster, "a")
    assert (len(kept.consumers.all), kept.ready_count()) == (consumes, 0)
    ch.peer.drop()
    cluster.advance(0.5)
    assert not any(
        client.proxy_for for client in registry_of(broker(cluster, "a")).clients.values()
    )
    at_rest.check_nothing_is_under_way(cluster)


def test_a_resigning_controller_does_not_report_a_command_that_it_has_skipped():
    controller = MemoryCluster().administered
    controller.cluster.nodes.election.is_resigning = True
    session = Session(controller, controller.vhosts["/"])
    with pytest.raises(ManagementError, match="try again") as caught:
        session.execute(methods.QueueDeclare(queue="new", durable=True))
    session.close(ack=False)
    assert caught.value.retryable


def test_a_repeated_deletion_keeps_the_cancel_of_its_own_consumer():
    cluster = MemoryCluster()
    ch = channel(cluster, "a")
    ch.declare_queue("own", exclusive=True)
    ch.consume("own")
    cluster.late = {("b", "a"), ("a", "b")}
    ch.send(Queue.Delete(queue="own"))
    replace_controller(cluster)
    assert {frame.name for _, frame in ch.peer.waiting()} == {"Basic.Cancel", "Queue.DeleteOk"}


@pytest.mark.parametrize("is_durable", [False, True])
@pytest.mark.parametrize("node", ["a", "c"])
@pytest.mark.parametrize("leaves_by", ["cancel", "close"])
def test_a_lost_deletion_of_an_auto_delete_queue_is_repeated(node, leaves_by, is_durable):
    cluster = running_for_long()
    channel(cluster, "a").declare_queue("q", auto_delete=True, durable=is_durable)
    ch = channel(cluster, node)
    ch.consume("q", tag="t")
    cluster.late = {("a", "b"), ("b", "a"), ("a", "c")}
    ch.send(Basic.Cancel("t")) if leaves_by == "cancel" else ch.peer.transport.close()
    cluster.run()
    assert "q" not in broker(cluster, "a").vhosts["/"].queues
    replace_controller(cluster)
    assert [list(broker(cluster, each).vhosts["/"].queues) for each in "abc"] == [[]] * 3


def test_a_lost_deletion_of_an_exclusive_queue_is_repeated():
    cluster = running_for_long()
    ch = channel(cluster, "a")
    ch.declare_queue("q", exclusive=True)
    cluster.late = {("a", "b"), ("b", "a"), ("a", "c")}
    # The connection has released its queues, but lasts until its socket is closed.
    [client] = registry_of(broker(cluster, "a")).local_clients()
    client.tear_down()
    cluster.run()
    assert "q" not in broker(cluster, "a").vhosts["/"].queues
    replace_controller(cluster)
    assert [list(broker(cluster, each).vhosts["/"].queues) for each in "abc"] == [[]] * 3


@pytest.mark.parametrize("hangs_up", [False, True])
@pytest.mark.parametrize("node", "ac")
def test_a_leader_whose_deletion_is_undone_leaves_the_queue_to_its_mirrors(node, hangs_up):
    cluster = MemoryCluster()
    declared(cluster, "a")
    confirmed(cluster, "a", [0, 1])
    ch = channel(cluster, node)
    cluster.late = {("a", "b"), ("b", "a"), ("a", "c")}
    ch.send(Queue.Delete(queue="q"))
    assert "q" not in broker(cluster, "a").vhosts["/"].queues
    if hangs_up:
        ch.peer.drop()
    replace_controller(cluster)
    assert not has_logged(cluster, "a", "damaged replica")
    if hangs_up:
        assert (in_sync(cluster), contents(cluster, "a")) == ("abc", [0, 1])
    else:
        assert ch.expect(Queue.DeleteOk).message_count == 2
    at_rest.check_nothing_is_under_way(cluster)


def test_a_leader_that_learns_of_its_new_queue_from_a_snapshot_is_not_damaged():
    cluster = MemoryCluster(front="a")
    ch = channel(cluster, "c")
    cluster.late = {("a", "c"), ("b", "a")}
    ch.send(Queue.Declare(queue="q", durable=True, arguments=QUORUM))
    replace_controller(cluster)
    ch.expect(Queue.DeclareOk)
    assert queue(cluster, "c").leader == "c"
    assert not has_logged(cluster, "c", "damaged replica")


def test_a_new_controller_replicates_the_deletion_of_a_queue_whose_owner_has_left():
    cluster = MemoryCluster()
    ch = channel(cluster, "b")
    cluster.late = {("c", "a")}
    ch.send(Queue.Declare(queue="q", exclusive=True))
    ch.peer.drop()
    cluster.run()
    replace_controller(cluster)
    assert [node for node in "abc" if broker(cluster, node).vhosts["/"].queues] == []
