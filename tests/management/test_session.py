"""The internal channel for administrative publishes and gets."""

import pytest

from amqbroker.management.actions import make_message
from amqbroker.management.errors import ManagementError
from amqbroker.management.session import Session
from amqbroker.sessions.registry import registry_of
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.queues.paging import PagingNode, fill


def session_of(node: MemoryNode) -> Session:
    return Session(node.broker, node.vhost())


def test_a_session_publish_is_routed_like_a_client_publish() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.declare_queue("copy")
    session = session_of(node)
    transient = make_message("", "q", {"headers": {"CC": ["copy"]}}, b"one")
    assert session.publish(transient)
    assert session.publish(make_message("", "q", {"delivery_mode": 2}, b"two"))
    assert session.has_unconfirmed()
    node.run()
    assert (session.has_unconfirmed(), session.accepted_count()) == (False, 2)
    session.close(ack=True)
    assert ch.get_bodies("q") == [b"one", b"two"]
    assert ch.get_bodies("copy") == [b"one"]


def test_a_session_reports_unroutable_messages_and_unknown_exchanges() -> None:
    node = MemoryNode()
    session = session_of(node)
    assert not session.publish(make_message("", "nothing", {}, b"m"))
    with pytest.raises(ManagementError, match="no exchange 'x' in vhost '/'") as caught:
        session.publish(make_message("x", "", {}, b"m"))
    assert caught.value.code == "not-found"
    session.close(ack=True)


def test_a_session_publish_to_a_full_queue_is_rejected() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    session = session_of(node)
    assert session.publish(make_message("", "q", {}, b"1"))
    with pytest.raises(ManagementError, match="a queue rejected the message because it is full"):
        session.publish(make_message("", "q", {}, b"2"))
    session.close(ack=True)
    node.run()
    assert ch.get_bodies("q") == [b"1"]


def test_nothing_is_published_while_publishers_are_blocked() -> None:
    node = MemoryNode()
    node.break_disk()
    with pytest.raises(ManagementError, match="publishers are blocked: the broker is low on disk"):
        session_of(node).publish(make_message("", "q", {}, b"m"))


def test_closing_a_session_acks_or_requeues_its_messages() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2", b"3")
    session = session_of(node)
    for _ in range(4):
        session.get("q")
    assert [entry.index for entry in session.fetched_entries()] == [0, 1, 2]
    session.close(ack=False)
    assert node.queue("q").ready_count() == 3
    assert ch.must_get("q").redelivered
    session = session_of(node)
    session.get("q")
    session.close(ack=True)
    node.run()
    assert (node.queue("q").ready_count(), node.queue("q").unacked_count) == (1, 1)


def test_a_session_get_waits_for_a_page_in() -> None:
    node = PagingNode()
    fill(node.channel(), b"1", b"2")
    session = session_of(node)
    session.get("q")
    assert session.is_waiting_for_page_in()
    node.run()
    assert not session.is_waiting_for_page_in()
    assert [entry.message.body for entry in session.fetched_entries()] == [b"1"]
    session.get("q")
    session.close(ack=True)  # during the second page-in
    node.run()
    assert node.queue("q").ready_count() == 1


def test_a_closed_session_leaves_no_connection_or_timer() -> None:
    node = MemoryNode()
    broker = node.broker
    before = (broker.open_connections, node.vhost().connections, broker.timers.next_deadline())
    session = session_of(node)
    with pytest.raises(ManagementError, match="no queue 'q'"):
        session.get("q")
    session.close(ack=True)
    node.run()
    after = (broker.open_connections, node.vhost().connections, broker.timers.next_deadline())
    assert after == before
    assert registry_of(broker).clients == {}


def test_a_sessions_ack_survives_a_crash() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.publish(b"kept", key="q", properties=PERSISTENT)
    ch.publish(b"gone", key="q", properties=PERSISTENT)
    session = session_of(node)
    session.get("q")
    session.close(ack=True)
    node.advance(1.0)
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == [b"gone"]
