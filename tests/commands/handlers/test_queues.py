"""Control commands for lists, queues, connections and messages."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from pamqp import commands as amqp

from tests.support.admin.control import ask, error_of, publish, rows
from tests.support.budgets import CLOSES_PER_TURN
from tests.support.messages import PERSISTENT
from tests.support.process import BrokerProcess, broker_process


@pytest.fixture
def process(tmp_path: Path) -> Iterator[BrokerProcess]:
    with broker_process(tmp_path / "data", memory={"queue_bytes_max": "1MiB"}) as made:
        yield made


def test_list_commands_show_the_objects_that_clients_created(process: BrokerProcess) -> None:
    ch = process.channel()
    ch.declare_queue("q", durable=True)
    ch.bind("q", "amq.topic", "a.*")
    ch.consume("q")
    assert rows(process, "list_queues", columns=["name", "consumers"]) == [["q", 1]]
    assert ["amq.topic", "topic"] in rows(process, "list_exchanges")
    assert len(rows(process, "list_bindings")) == 2
    assert rows(process, "list_connections", columns=["user", "state"]) == [["guest", "running"]]
    assert rows(process, "list_channels", columns=["number"]) == [[1]]
    assert rows(process, "list_consumers", columns=["queue_name"]) == [["q"]]
    code, text = error_of(ask(process, "list_queues", columns=["size"]))
    assert code == "bad-argument"
    assert str(text).startswith("queues have no column 'size'")


@pytest.mark.nightly
def test_purge_queue_waits_for_the_requeues_of_a_closed_channel(tmp_path: Path) -> None:
    count = 20_000
    with broker_process(tmp_path / "data") as process:
        ch = process.channel()
        ch.declare_queue("q")
        ch.fill("q", *[b""] * count)
        ch.consume("q")
        for _ in range(count):
            ch.expect_delivery()
        ch.close()
        assert ask(process, "purge_queue", vhost="/", name="q")["result"] == {"messages": count}


def test_delete_queue_survives_a_crash(process: BrokerProcess, tmp_path: Path) -> None:
    ch = process.channel()
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"1", b"2", properties=PERSISTENT)
    assert ask(process, "purge_queue", vhost="/", name="q")["result"] == {"messages": 2}
    ch.fill("q", b"3", properties=PERSISTENT)
    refusal = error_of(ask(process, "delete_queue", vhost="/", name="q", if_empty=True))
    assert refusal == ("refused", "queue 'q' in vhost '/' is not empty")
    assert ask(process, "delete_queue", vhost="/", name="q")["result"] == {"messages": 1}
    process.end()
    with broker_process(tmp_path / "data") as again:
        assert rows(again, "list_queues") == []


def test_close_connection_sends_the_reason_to_the_client(process: BrokerProcess) -> None:
    peer = process.connect()
    ((pid,),) = rows(process, "list_connections", columns=["pid"])
    ask(process, "close_connection", connection=pid, reason="moving node")
    close = peer.expect(amqp.Connection.Close)
    assert close.reply_text == "CONNECTION_FORCED - moving node"
    other = process.connect()
    assert ask(process, "close_all_connections", reason="night")["result"] == {"connections": 1}
    assert other.expect(amqp.Connection.Close).reply_code == 320


def test_a_confirmed_publish_survives_a_crash(process: BrokerProcess, tmp_path: Path) -> None:
    ch = process.channel()
    ch.declare_queue("q", durable=True)
    properties = {"delivery_mode": 2, "headers": {"n": 1}}
    answer = publish(process, "q", b"kept\xff", properties=properties, confirm=True)
    assert answer["result"] == {"routed": True, "confirmed": True}
    process.end()
    with broker_process(tmp_path / "data") as again:
        (row,) = rows(again, "peek", vhost="/", name="q")
        message = again.channel().must_get("q")
    assert row == ["", "q", True, 0, properties, 5, "base64", "a2VwdP8="]
    assert message.body == b"kept\xff"


def test_publish_reports_unroutable_and_invalid_messages(process: BrokerProcess) -> None:
    assert publish(process, "nothing", b"m")["result"] == {"routed": False, "confirmed": False}
    assert error_of(publish(process, "q", b"m", properties={"color": "red"})) == (
        "bad-argument",
        "no such message property: color",
    )
    arguments = {"vhost": "/", "exchange": "", "routing_key": "q", "body_base64": "?"}
    assert error_of(ask(process, "publish", **arguments))[0] == "bad-argument"


@pytest.mark.nightly
def test_get_and_peek_read_paged_out_messages(process: BrokerProcess) -> None:
    ch = process.channel()
    ch.declare_queue("q", durable=True)
    bodies = [f"{number:06d}".encode() + b"x" * 2000 for number in range(3000)]
    ch.confirm()
    for body in bodies:
        ch.publish(body, key="q", properties=PERSISTENT)
    ch.expect_confirms(len(bodies))
    ((ready, on_disk),) = rows(
        process, "list_queues", columns=["messages_ready", "messages_paged_out"]
    )
    assert ready == 3000
    assert isinstance(on_disk, int)
    assert on_disk > 500
    seen = rows(process, "peek", vhost="/", name="q", count=3000, body_bytes_max=6)
    assert [row[-1] for row in seen] == [f"{number:06d}" for number in range(3000)]
    assert {row[2] for row in seen} == {False}
    for ack, left in ((False, 3000), (True, 500)):
        got = rows(process, "get", vhost="/", name="q", count=2500, ack=ack, body_bytes_max=6)
        assert [row[-1] for row in got] == [f"{number:06d}" for number in range(2500)]
        assert {row[2] for row in got} == {False}
        counts = rows(process, "list_queues", columns=["messages", "messages_unacknowledged"])
        assert counts == [[left, 0]]
    assert error_of(ask(process, "peek", vhost="/", name="q", count=0)) == (
        "bad-argument",
        "count must be a number from 1 to 10,000",
    )


@pytest.mark.long
def test_list_queues_returns_thousands_of_rows(process: BrokerProcess) -> None:
    ch = process.channel()
    for number in range(3000):
        ch.send(amqp.Queue.Declare(queue=f"q{number}", nowait=True))
    ch.declare_queue("last")
    columns = ["name", "messages", "consumers", "arguments", "state"]
    assert len(rows(process, "list_queues", columns=columns)) == 3001
    assert ch.queue_exists("last")


@pytest.mark.long
def test_close_all_connections_does_not_redeliver_to_the_connections_it_closes(process) -> None:
    channels = [process.channel() for _ in range(CLOSES_PER_TURN * 2 + 5)]
    arguments = {"x-queue-type": "quorum", "x-delivery-limit": 1}
    channels[0].declare_queue("q", durable=True, arguments=arguments)
    for channel in channels:
        channel.consume("q")
    channels[0].publish(key="q")
    channels[0].expect_delivery()
    reply = ask(process, "close_all_connections", reason="test")
    assert reply["result"] == {"connections": len(channels)}
    assert rows(process, "list_queues", columns=["messages"]) == [[1]]
