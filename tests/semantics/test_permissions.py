"""Users, virtual hosts and permissions."""

import pytest
from pamqp.commands import Basic, Connection, Exchange, Queue

from tests.support.peer import Channel

from .conftest import Bench


def _alice(bench: Bench) -> Channel:
    """Return a channel of `alice`, who has permissions only on names that start with `mine-`."""
    return bench.connect("alice", "alice-pw").open_channel()


def _refused(access: str, kind: str, name: str) -> str:
    return (
        f"ACCESS_REFUSED - {access} access to {kind} '{name}' in vhost '/' refused for user 'alice'"
    )


def test_a_vhost_without_permission_is_refused(broker_with_users: Bench) -> None:
    peer = broker_with_users.raw()
    peer.greet()
    peer.log_in("stranger", "stranger-pw")
    peer.tune_ok()
    peer.send(0, Connection.Open(virtual_host="/"))
    peer.expect_connection_close(
        530,
        "NOT_ALLOWED - access to vhost '/' refused for user 'stranger'",
        method=Connection.Open,
    )


def test_existence_is_checked_before_permission(broker_with_users: Bench) -> None:
    peer = broker_with_users.raw()
    peer.greet()
    peer.log_in("stranger", "stranger-pw")
    peer.tune_ok()
    peer.send(0, Connection.Open(virtual_host="nowhere"))
    peer.expect_connection_close(530, "NOT_ALLOWED - vhost nowhere not found")


def test_vhosts_are_isolated(broker_with_users: Bench) -> None:
    here = broker_with_users.channel()
    there = broker_with_users.connect("stranger", "stranger-pw", "other").open_channel()
    queue = broker_with_users.name()
    here.declare_queue(queue)
    assert not there.queue_exists(queue)
    there.declare_queue(queue, exclusive=True)
    here.fill(queue, b"here")
    assert there.get(queue) is None
    there.fails(
        Queue.Declare(queue="missing", passive=True),
        404,
        "NOT_FOUND - no queue 'missing' in vhost 'other'",
    )


def test_guest_logs_in_only_from_localhost(memory_bench: Bench) -> None:
    peer = memory_bench.raw("192.0.2.7")
    peer.greet()
    peer.log_in()
    peer.expect_connection_close(
        403,
        "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. "
        "For details see the broker logfile.",
    )


def test_other_users_can_log_in_remotely(broker_with_users: Bench) -> None:
    if not broker_with_users.in_memory:
        pytest.skip("needs an address of another host")
    peer = broker_with_users.raw("192.0.2.7")
    peer.handshake("alice", "alice-pw")
    assert peer.is_alive()


def test_publishing_needs_write_on_the_exchange(broker_with_users: Bench) -> None:
    ch = _alice(broker_with_users)
    for exchange, shown in (("amq.direct", "amq.direct"), ("", "amq.default")):
        ch.publish(exchange=exchange, key="k")
        ch.expect_channel_close(403, _refused("write", "exchange", shown), method=Basic.Publish)
        ch.open()


def test_permission_is_checked_before_existence(broker_with_users: Bench) -> None:
    ch = _alice(broker_with_users)
    ch.publish(exchange=broker_with_users.name("missing"))
    ch.expect_channel_close(403, method=Basic.Publish)
    ch.open()
    ch.publish(exchange=broker_with_users.name("mine"))
    ch.expect_channel_close(404, method=Basic.Publish)


def test_consuming_needs_read(broker_with_users: Bench) -> None:
    owner, ch = broker_with_users.channel(), _alice(broker_with_users)
    queue = broker_with_users.name("theirs")
    owner.declare_queue(queue)
    for question in (
        Basic.Consume(queue=queue),
        Basic.Get(queue=queue),
        Queue.Purge(queue=queue),
    ):
        ch.fails(question, 403, _refused("read", "queue", queue))


def test_binding_needs_write_and_read(broker_with_users: Bench) -> None:
    owner, ch = broker_with_users.channel(), _alice(broker_with_users)
    mine, theirs = broker_with_users.name("mine"), broker_with_users.name("theirs")
    my_x, their_x = broker_with_users.name("mine"), broker_with_users.name("theirs")
    ch.declare_queue(mine)
    ch.declare_exchange(my_x)
    owner.declare_queue(theirs)
    owner.declare_exchange(their_x)
    ch.bind(mine, my_x, "k")
    for method in (Queue.Bind, Queue.Unbind):
        ch.fails(
            method(queue=theirs, exchange=my_x, routing_key="k"),
            403,
            _refused("write", "queue", theirs),
        )
        ch.fails(
            method(queue=mine, exchange=their_x, routing_key="k"),
            403,
            _refused("read", "exchange", their_x),
        )
    ch.fails(
        Exchange.Bind(destination=their_x, source=my_x, routing_key="k"),
        403,
        _refused("write", "exchange", their_x),
    )
    ch.fails(
        Exchange.Bind(destination=my_x, source=their_x, routing_key="k"),
        403,
        _refused("read", "exchange", their_x),
    )


def test_declaring_and_deleting_need_configure(broker_with_users: Bench) -> None:
    owner, ch = broker_with_users.channel(), _alice(broker_with_users)
    queue, x = broker_with_users.name("theirs"), broker_with_users.name("theirs")
    owner.declare_queue(queue)
    owner.declare_exchange(x)
    for question in (Queue.Declare(queue=queue), Queue.Delete(queue=queue)):
        ch.fails(question, 403, _refused("configure", "queue", queue))
    for other in (Exchange.Declare(exchange=x), Exchange.Delete(exchange=x)):
        ch.fails(other, 403, _refused("configure", "exchange", x))


def test_matching_names_are_allowed(broker_with_users: Bench) -> None:
    ch = _alice(broker_with_users)
    queue, x = broker_with_users.name("mine"), broker_with_users.name("mine")
    ch.declare_queue(queue)
    ch.declare_exchange(x, "fanout")
    ch.bind(queue, x)
    ch.publish(b"m", exchange=x)
    ch.wait_ready(queue, 1)
    assert ch.must_get(queue, no_ack=True).body == b"m"
    ch.delete_queue(queue)


def test_alternate_exchange_needs_write(broker_with_users: Bench) -> None:
    ch = _alice(broker_with_users)
    ch.fails(
        Exchange.Declare(
            exchange=broker_with_users.name("mine"),
            exchange_type="direct",
            arguments={"alternate-exchange": "amq.fanout"},
        ),
        403,
        _refused("write", "exchange", "amq.fanout"),
    )


def test_dead_letter_exchange_needs_write(broker_with_users: Bench) -> None:
    ch = _alice(broker_with_users)
    ch.fails(
        Queue.Declare(
            queue=broker_with_users.name("mine"),
            arguments={"x-dead-letter-exchange": "amq.fanout"},
        ),
        403,
        _refused("write", "exchange", "amq.fanout"),
    )


def test_passive_declare_needs_no_permission(broker_with_users: Bench) -> None:
    owner, ch = broker_with_users.channel(), _alice(broker_with_users)
    theirs = broker_with_users.name("theirs")
    owner.declare_queue(theirs)
    owner.fill(theirs, b"1")
    assert ch.declare_queue(theirs, passive=True).message_count == 1


def test_impersonators_may_name_another_user(broker_with_users: Bench) -> None:
    ch = broker_with_users.connect("impersonator", "impersonator-pw").open_channel()
    queue = broker_with_users.name()
    ch.declare_queue(queue)
    ch.fill(queue, b"m", properties=Basic.Properties(user_id="somebody"))
    assert ch.must_get(queue).properties.user_id == "somebody"
