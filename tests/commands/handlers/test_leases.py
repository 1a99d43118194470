"""Leasing and settling messages over the control socket."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

from amqbroker.commands.body_memory import BodyMemory
from amqbroker.commands.handlers.leases import COUNT_MAX, LeaseCommands
from amqbroker.commands.registry import Commands
from amqbroker.console.client import ControlClient
from amqbroker.management.errors import ManagementError
from amqbroker.testing import cluster
from tests.support.admin.control import ask, error_of, publish, rows
from tests.support.cluster.access import queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.messages import PERSISTENT
from tests.support.polling import WAIT_S
from tests.support.process import BrokerProcess, broker_process
from tests.support.queues.paging import PagingNode, fill

QUEUE = {"vhost": "/", "name": "q"}


@pytest.fixture
def process(tmp_path: Path) -> Iterator[BrokerProcess]:
    with broker_process(tmp_path / "data", memory={"queue_bytes_max": "1MiB"}) as made:
        made.channel().declare_queue("q", durable=True)
        yield made


def lease(process: BrokerProcess, **more: object) -> list[list[object]]:
    """Lease messages and return their rows. The last column is the token."""
    return rows(process, "lease_messages", **QUEUE, **{"return_after_s": 3600, **more})


def settle(process: BrokerProcess, outcome: str, *tokens: object) -> object:
    """Settle messages, and return the number settled and the unknown tokens."""
    return ask(process, "settle_messages", **QUEUE, tokens=list(tokens), outcome=outcome)["result"]


def test_messages_are_settled_by_their_tokens(process: BrokerProcess) -> None:
    for body in (b"1", b"2", b"3"):
        publish(process, "q", body)
    first, second, third = (row[-1] for row in lease(process, count=5))
    assert lease(process) == []
    assert settle(process, "ack", first, "nonsense") == {"settled": 1, "unknown": ["nonsense"]}
    assert settle(process, "requeue", second, first) == {"settled": 1, "unknown": [first]}
    ((*_, body, again),) = lease(process)
    assert (body, again == second) == ("2", False)
    # The name of a lease stands for all of its messages.
    assert settle(process, "ack", str(third).partition(".")[0]) == {"settled": 1, "unknown": []}
    assert rows(process, "list_queues", columns=["messages"]) == [[1]]


def test_a_token_is_valid_only_for_its_queue(process: BrokerProcess) -> None:
    process.channel().declare_queue("other")
    publish(process, "q", b"1")
    ((*_, token),) = lease(process)
    elsewhere = {"vhost": "/", "name": "other", "tokens": [token], "outcome": "ack"}
    assert ask(process, "settle_messages", **elsewhere)["result"] == {
        "settled": 0,
        "unknown": [token],
    }
    assert settle(process, "ack", token) == {"settled": 1, "unknown": []}


@pytest.mark.long
def test_a_lease_without_a_wait_returns_paged_out_messages(process: BrokerProcess) -> None:
    ch = process.channel()
    ch.confirm()
    for number in range(3000):
        ch.publish(f"{number:06d}".encode() + bytes(2000), key="q", properties=PERSISTENT)
    ch.expect_confirms(3000)
    found = 0
    while taken := lease(process, count=COUNT_MAX, body_bytes_max=6):
        assert [row[-2] for row in taken] == [f"{found + n:06d}" for n in range(len(taken))]
        found += len(taken)
        settle(process, "ack", str(taken[0][-1]).partition(".")[0])
    assert found == 3000


@pytest.mark.long
@pytest.mark.parametrize(
    ("wrong", "text"),
    [
        ({"count": 0}, "count must be a number from 1 to 1,000, not 0"),
        ({"wait_s": -1}, "wait_s must be a number from 0 to 300, not -1"),
        ({"return_after_s": 0}, "return_after_s must be a number from 1 to 86,400, not 0"),
        (
            {"lease": "a.b"},
            "a lease needs an unused name of at most 64 characters, without dots",
        ),
    ],
)
def test_invalid_lease_arguments_are_refused(
    process: BrokerProcess, wrong: dict[str, object], text: str
) -> None:
    answer = ask(process, "lease_messages", **QUEUE, **{"return_after_s": 60, **wrong})
    assert error_of(answer) == ("bad-argument", text)


def test_invalid_settlements_and_unknown_queues_are_refused(process: BrokerProcess) -> None:
    answer = ask(process, "settle_messages", **QUEUE, tokens=["a"], outcome="eat")
    assert error_of(answer) == ("bad-argument", "outcome must be one of ack, requeue, reject")
    answer = ask(process, "settle_messages", **QUEUE, tokens=[], outcome="ack")
    assert error_of(answer)[0] == "bad-argument"
    answer = ask(process, "lease_messages", vhost="/", name="none", return_after_s=1, wait_s=300)
    assert error_of(answer) == ("not-found", "there is no queue 'none' in vhost '/'")


@pytest.mark.long
def test_any_cluster_node_can_lease_and_settle_messages() -> None:
    with cluster(nodes=2) as nodes:
        folders = [Path(str(settings["data_dir"])) for settings in nodes._settings]

        def run(node: int, command: str, **more: object) -> list[list[object]]:
            found: list[list[object]] = []
            with ControlClient(folders[node], WAIT_S) as client:
                answer = client.ask(command, {**QUEUE, **more}, found.extend)
            return found or [[answer.get("result", answer.get("error"))]]

        run(0, "declare_queue")
        for node in (0, 1):
            message = {"exchange": "", "routing_key": "q", "body_base64": ""}
            with ControlClient(folders[node], WAIT_S) as client:
                client.ask("publish", {"vhost": "/", **message, "confirm": True})
            ((*_, token),) = run(node, "lease_messages", return_after_s=60, wait_s=9)
            settled = run(1 - node, "settle_messages", tokens=[token], outcome="ack")
            assert settled == [[{"settled": 1, "unknown": []}]]
            # A lease that waits on another node's queue can be cancelled.
            with ThreadPoolExecutor() as pool:
                name = f"wait {node}"
                waits = pool.submit(
                    run, node, "lease_messages", return_after_s=60, wait_s=300, lease=name
                )
                while run(node, "settle_messages", tokens=[name], outcome="requeue") != [
                    [{"settled": 1, "unknown": []}]
                ]:
                    assert not waits.done()
                ((nothing,),) = waits.result()
                assert isinstance(nothing, dict)
                assert nothing["rows"] == 0


def test_a_lease_from_a_resigned_leader_fails_with_a_retryable_error() -> None:
    nodes = MemoryCluster()
    declared(nodes, "b")
    node = nodes.nodes["b"].node
    node.broker.cluster.failover.stop_serving(queue(nodes, "b"))
    commands = Commands()
    runner = SimpleNamespace(node=node, administer=lambda act: act(node.broker))
    LeaseCommands(runner, commands, BodyMemory(runner))
    with pytest.raises(ManagementError, match="has moved to another node") as caught:
        anyio.run(commands.run_locally, "lease_messages", {**QUEUE, "return_after_s": 60})
    assert caught.value.retryable


def test_a_lease_receives_a_message_whose_read_ended_between_two_turns():
    node = PagingNode()
    fill(node.channel(), b"1", b"2", b"3")
    assert not node.queue("q").line.is_head_loaded()

    async def wait_turn():
        # As in the runner, a read from the page cache completes after the delivery pass.
        node.node.end_turn(node.now)
        for request in node.node.take_reads():
            node._read(request)

    commands = Commands()
    runner = SimpleNamespace(
        node=node.node, administer=lambda act: act(node.broker), wait_turn=wait_turn
    )
    LeaseCommands(runner, commands, BodyMemory(runner))
    leased = anyio.run(commands.run_locally, "lease_messages", {**QUEUE, "return_after_s": 60})
    assert [row[-2] for row in leased.rows] == ["1"]
