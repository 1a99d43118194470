"""Queue methods: a refused method has no effect, and replies wait for the journal."""

import pytest
from pamqp import base
from pamqp.commands import Basic, Queue

from amqbroker.config import Config, Vhost
from amqbroker.core.topology.checks import SPELLING_WARNINGS_MAX
from amqbroker.releases import FIRST_RELEASE_BY_FEATURE
from tests.support.node import MemoryNode, assert_each_waits_for_the_disk, items
from tests.support.peer import Channel


@pytest.mark.parametrize(
    "method",
    [
        Queue.Declare(queue="q", durable=True),
        Queue.Declare(queue="q", auto_delete=True),
        Queue.Declare(queue="q", arguments={"x-max-length": 4}),
        Queue.Delete(queue="q", if_empty=True),
        Queue.Delete(queue="q", if_unused=True),
    ],
    ids=lambda method: str(dict(method)),
)
def test_a_refused_method_leaves_the_queue_unchanged(
    node: MemoryNode, ch: Channel, method: base.Frame
) -> None:
    ch.declare_queue("q", arguments={"x-max-length": 5})
    ch.fill("q", b"m")
    other = node.channel()
    other.qos(1)
    ch.bind("q", "amq.fanout")
    blocked = node.channel()
    blocked.qos(1)
    blocked.consume("q")
    blocked.expect_delivery(b"m")
    ch.fill("q", b"n")
    before = node.queue("q")
    ch.fails(method, 406)
    assert node.queue("q") is before
    assert (before.line.ready.count, before.durable, before.auto_delete) == (1, False, False)
    assert before.arguments == {"x-max-length": 5}


@pytest.mark.parametrize(
    "arguments",
    [
        {"x-expires": 0},
        {"x-queue-type": "quorum"},
        {"x-dead-letter-exchange": 5},
        {"x-dead-letter-routing-key": "k"},
    ],
)
def test_a_refused_declaration_creates_no_queue(
    node: MemoryNode, ch: Channel, arguments: dict[str, object]
) -> None:
    before = node.broker.next_queue_id
    method = Queue.Declare(queue="q", arguments=arguments)
    ch.fails(method, 406)
    assert not ch.queue_exists("q")
    assert node.broker.next_queue_id == before


def test_declare_ok_waits_until_the_queue_is_durable(node: MemoryNode, ch: Channel) -> None:
    node.disk_is_slow = True
    ch.send(Queue.Declare(queue="q", durable=True))
    assert items(ch) == []
    node.disk_is_slow = False
    ch.expect(Queue.DeclareOk)
    node.restart(clean=False)
    assert node.channel().queue_exists("q")


def test_replies_to_durable_queue_changes_wait_for_the_disk(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", durable=True)
    changes: list[tuple[base.Frame, type[base.Frame]]] = [
        (Queue.Bind(queue="q", exchange="amq.fanout"), Queue.BindOk),
        (Queue.Unbind(queue="q", exchange="amq.fanout"), Queue.UnbindOk),
        (Queue.Delete(queue="q"), Queue.DeleteOk),
    ]
    assert_each_waits_for_the_disk(node, ch, changes)


def test_replies_to_transient_queue_changes_do_not_wait_for_the_disk(
    node: MemoryNode, ch: Channel
) -> None:
    node.disk_is_slow = True
    ch.declare_queue("q")
    ch.bind("q", "amq.fanout")
    ch.bind("q", "amq.fanout")
    ch.unbind("q", "amq.fanout")
    ch.delete_queue("q")


def test_nowait_queue_methods_take_effect_without_a_reply(node: MemoryNode, ch: Channel) -> None:
    ch.send(Queue.Declare(queue="q", nowait=True))
    ch.send(Queue.Bind(queue="q", exchange="amq.fanout", nowait=True))
    ch.publish(b"m", exchange="amq.fanout")
    ch.send(Queue.Purge(queue="q", nowait=True))
    ch.expect_nothing()
    assert node.queue("q").line.ready.count == 0
    ch.send(Queue.Delete(queue="q", nowait=True))
    ch.expect_nothing()
    assert not ch.queue_exists("q")
    # A nowait method does not wait for the disk either.
    ch.declare_queue("q", durable=True)
    node.disk_is_slow = True
    ch.send(Queue.Delete(queue="q", nowait=True))
    assert not ch.queue_exists("q")


def test_generated_queue_names_are_unique(ch: Channel) -> None:
    names = {ch.declare_queue("").queue for _ in range(50)}
    assert len(names) == 50


def test_the_vhost_queue_limit_counts_only_existing_queues(node: MemoryNode) -> None:
    node.vhost().max_queues = 2
    ch = node.channel()
    ch.declare_queue("a")
    ch.declare_queue("b")
    ch.fails(
        Queue.Declare(queue="c"),
        406,
        "PRECONDITION_FAILED - cannot declare queue 'c': queue limit in vhost '/' (2) is reached",
    )
    ch.declare_queue("a")
    ch.delete_queue("b")
    ch.declare_queue("c")
    assert Config(vhosts=(Vhost("/", max_queues=2),)).vhosts[0].max_queues == 2


def test_deleting_a_queue_removes_its_bindings_from_every_exchange(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    ch.declare_exchange("x", "direct", auto_delete=True)
    for exchange in ("x", "amq.direct", "amq.topic"):
        ch.bind("q", exchange, "k")
    ch.delete_queue("q")
    exchanges = node.vhost().exchanges
    assert "x" not in exchanges
    assert not any(exchange.has_bindings() for exchange in exchanges.values())


def test_declare_ok_reports_the_current_message_and_consumer_counts(ch: Channel) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"0", b"1", b"2")
    ch.must_get("q")
    ch.qos(1)
    ch.send(Basic.Consume(queue="q", consumer_tag="t"))
    ch.expect(Basic.ConsumeOk)
    ch.expect_delivery(b"1")
    ok = ch.declare_queue("q")
    assert (ok.message_count, ok.consumer_count) == (1, 1)


def test_consumers_get_basic_cancel_even_if_a_deletion_cannot_be_journaled(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    other = node.channel()
    other.consume("q", "c")
    node.broker.journal.failed("no disk")
    ch.send(Queue.Delete(queue="q"))
    ch.peer.expect_connection_close(541)
    assert other.expect(Basic.Cancel).consumer_tag == "c"


def test_a_redeclaration_may_have_a_different_x_consumer_timeout(ch: Channel) -> None:
    """The value of the first declaration stays in effect."""
    for timeout_ms in (10_000, 20_000, None):
        arguments = {} if timeout_ms is None else {"x-consumer-timeout": timeout_ms}
        ch.declare_queue("q", arguments=arguments)


def test_a_misspelt_argument_is_logged_again_after_a_restart(node: MemoryNode) -> None:
    arguments = {"x-max-lenght": 5}
    node.channel().declare_queue("q", durable=True, arguments=arguments)
    node.restart(clean=True)
    node.log_lines.clear()
    node.channel().declare_queue("q", durable=True, arguments=arguments)
    assert [line for line in node.log_lines if "x-max-lenght" in line]


def test_a_misspelt_argument_is_logged_once_per_queue(node: MemoryNode, ch: Channel) -> None:
    node.log_lines.clear()
    for name in ("a", "a", "b"):
        ch.declare_queue(name, arguments={"x-max-lenght": 5, "x-colour": "red", "x-expires": 9999})
    assert node.log_lines == [
        f"queue '{name}' in vhost '/': the argument 'x-max-lenght' is unknown and has no effect; "
        "did you mean 'x-max-length'?"
        for name in ("a", "b")
    ]
    for number in range(200):
        ch.declare_queue(f"q{number}", arguments={"x-max-lenght": 5})
    assert len(node.log_lines) == SPELLING_WARNINGS_MAX


def test_an_argument_that_an_older_release_ignored_is_logged_on_redeclaration(node, monkeypatch):
    arguments = {"x-delivery-rate": "1/m", "x-max-length": 5}
    with monkeypatch.context() as older:
        older.setitem(FIRST_RELEASE_BY_FEATURE, "delivery-rate", 0)
        node.channel().declare_queue("q", durable=True, arguments=arguments)
    node.restart(clean=True)
    node.log_lines.clear()
    for name in ("q", "q", "new", "new"):
        node.channel().declare_queue(name, durable=True, arguments=arguments)
    (line,) = [line for line in node.log_lines if "no effect" in line]
    assert line.startswith("queue 'q' in vhost '/': the argument 'x-delivery-rate' has no effect")
