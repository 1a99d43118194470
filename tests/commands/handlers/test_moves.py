"""Control commands that move messages between queues."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from pamqp.commands import Basic

from tests.support.admin.control import ask, error_of, rows
from tests.support.peer import Channel
from tests.support.polling import wait_until
from tests.support.process import BrokerProcess, broker_process

DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
SOURCE = {"vhost": "/", "name": "dead"}
EXPIRED = Basic.Properties(delivery_mode=2, expiration="0")
FULL = {"x-max-length": 1, "x-overflow": "reject-publish"}


@pytest.fixture
def process(tmp_path: Path) -> Iterator[BrokerProcess]:
    with broker_process(tmp_path / "data", memory={"queue_bytes_max": "1MiB"}) as made:
        yield made


def fill_with_dead(ch: Channel, count: int, size: int = 1) -> list[bytes]:
    """Dead-letter `count` messages from `work` to `dead`, and return their bodies."""
    bodies = [b"%d" % number + b"." * size for number in range(count)]
    ch.declare_queue("work", durable=True, arguments=DEAD)
    ch.declare_queue("dead", durable=True)
    for body in bodies:
        ch.publish(body, key="work", properties=EXPIRED)
    wait_until(lambda: ready(ch, "dead") == count, "all messages are dead")
    return bodies


def ready(ch: Channel, queue: str) -> int:
    return ch.declare_queue(queue, passive=True).message_count or 0


def take_all(ch: Channel, queue: str) -> list[bytes]:
    """Consume all messages of a queue, and return their bodies."""
    count = ready(ch, queue)
    ch.consume(queue, queue, no_ack=True)
    return [ch.expect_delivery(tag=queue).body for _ in range(count)]


def move(process: BrokerProcess, **arguments: object) -> object:
    return ask(process, "move_messages", **SOURCE, **{"destination": "", **arguments})["result"]


def states(process: BrokerProcess) -> list[object]:
    return [(row[1], row[3]) for row in rows(process, "list_moves")]


@pytest.mark.nightly
def test_paged_out_dead_letters_move_back_to_their_original_queue(process: BrokerProcess) -> None:
    ch = process.channel()
    bodies = fill_with_dead(ch, 3000, 1000)
    report = {"skipped": 0, "dropped": 0, "warning": "", "destinations": ["work"]}
    assert move(process, count=10) == {"messages": 10, **report}
    assert move(process) == {"messages": 2990, **report}
    assert take_all(ch, "work") == bodies
    assert rows(process, "list_moves") == [["/", "dead", "", "done", 2990, 0, 0, 0, ""]]


def test_a_background_move_is_rate_limited_and_can_be_cancelled(process: BrokerProcess) -> None:
    ch = process.channel()
    fill_with_dead(ch, 100)
    assert move(process, rate=20, wait=False)["messages"] == 0
    refusal = error_of(ask(process, "move_messages", **SOURCE, destination=""))
    assert refusal[0] == "refused"
    assert "already" in str(refusal[1])
    wait_until(lambda: rows(process, "list_moves")[0][4] >= 4, "some messages are moved")
    result = ask(process, "cancel_move", **SOURCE)["result"]
    assert isinstance(result, dict)
    moved = result["messages"]
    assert 4 <= moved < 50
    assert states(process) == [("dead", "cancelled")]
    assert error_of(ask(process, "cancel_move", **SOURCE))[0] == "not-found"
    assert ready(ch, "dead") == 100 - moved


@pytest.mark.nightly
def test_a_background_move_waits_while_the_destination_is_full(process: BrokerProcess) -> None:
    ch = process.channel()
    fill_with_dead(ch, 3)
    ch.declare_queue("full", arguments=FULL)
    refusal = error_of(ask(process, "move_messages", **SOURCE, destination="full"))
    assert refusal == (
        "refused",
        "a queue rejected the message because it is full (moved so far: 1)",
    )
    move(process, destination="full", wait=False)
    wait_until(lambda: states(process) == [("dead", "waiting")], "the move waits")
    assert "full" in str(rows(process, "list_moves")[0][8])
    ch.purge("full")
    wait_until(lambda: rows(process, "list_moves")[0][4] == 1, "one more is moved")
    ask(process, "cancel_move", **SOURCE)
    assert len(ch.get_bodies("dead")) == 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "code", "why"),
    [
        ({"destination": "dead"}, "bad-argument", "are the same queue"),
        ({"destination": "nowhere"}, "not-found", "no queue 'nowhere'"),
        ({"rate": -1}, "bad-argument", "rate must be 0 or greater"),
        ({"where": {"key": "x"}}, "bad-argument", "cannot be selected by 'key'"),
        ({"where": {"headers": {"a": 2**70}}}, "bad-argument", "not a 64-bit integer"),
        ({"user": "nobody"}, "no-such-user", "nobody"),
    ],
)
def test_an_invalid_move_is_refused(
    process: BrokerProcess, arguments: dict[str, object], code: str, why: str
) -> None:
    process.channel().declare_queue("dead")
    given = {**SOURCE, "destination": "", **arguments}
    refusal = error_of(ask(process, "move_messages", **given))
    assert refusal[0] == code
    assert why in str(refusal[1])


@pytest.mark.nightly
def test_a_crash_during_a_move_loses_no_message(tmp_path: Path) -> None:
    with broker_process(tmp_path) as process:
        bodies = fill_with_dead(process.channel(), 5_000)
        move(process, wait=False)
        wait_until(lambda: rows(process, "list_moves")[0][4] >= 500, "some are moved")
        process.stop(signal.SIGKILL)
    with broker_process(tmp_path) as process:
        ch = process.channel()
        left, back = take_all(ch, "dead"), take_all(ch, "work")
        assert {*left, *back} == set(bodies)
        assert len(back) >= 500
        # One batch may be in both.
        assert len(left) + len(back) <= 5_100


@pytest.mark.long
def test_shutdown_does_not_wait_for_a_slow_move(process: BrokerProcess) -> None:
    fill_with_dead(process.channel(), 10)
    move(process, rate=1, wait=False)
    process.drop_clients()
    assert process.stop() == 0
    assert not process.find_log("Error|error|never awaited")
