"""Queue types: a type defined outside the package works through the `QueueType` interface alone."""

from collections.abc import Iterator
from typing import Any

import pytest
from pamqp.commands import Basic
from pamqp.commands import Queue as QueueMethods

from amqbroker.management.errors import ManagementError
from amqbroker.management.queue_settings import change_queue
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.policies import Policy
from amqbroker.queues.types import CLASSIC_TYPE, QUORUM_TYPE, TYPES, QueueType, register, type_of
from tests.support.node import MemoryNode

LEDGER: Any = {"x-queue-type": "ledger"}


class LedgerType(QueueType):
    """Stores every message and accepts only a few options. Records the queues that it creates."""

    def __init__(self) -> None:
        super().__init__(
            "ledger",
            policy_target="streams",
            arguments=("x-queue-type", "x-max-length", "x-max-age"),
            policy_keys=("max-length",),
            consumer_arguments=("x-stream-offset",),
            is_permanent=True,
            stores_transient=True,
        )
        self.created: list[Queue] = []

    def create_queue(self, *arguments: Any) -> Queue:
        self.created.append(super().create_queue(*arguments))
        return self.created[-1]


@pytest.fixture
def ledger() -> Iterator[LedgerType]:
    queue_type = LedgerType()
    register(queue_type)
    yield queue_type
    del TYPES[queue_type.name]


def test_a_custom_queue_type_creates_its_queues_at_declaration_and_recovery(
    ledger: LedgerType,
) -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments=LEDGER | {"x-max-age": "7D"})
    assert ledger.created == [node.queue("q")]
    ch.fill("q", b"transient")
    node.restart(clean=True)
    assert ledger.created[1:] == [node.queue("q")]
    assert node.queue("q").type is ledger
    assert node.channel().get_bodies("q") == [b"transient"]


@pytest.mark.usefixtures("ledger")
@pytest.mark.parametrize(
    ("name", "durable", "arguments", "error"),
    [
        ("q", False, {}, "invalid property 'non-durable' for queue 'q' in vhost '/'"),
        ("", True, {}, "Cannot declare a server-named queue for type rabbit_ledger_queue"),
        (
            "q",
            True,
            {"x-message-ttl": 1},
            "invalid arg 'x-message-ttl' for queue 'q' in vhost '/' of queue type "
            "rabbit_ledger_queue",
        ),
    ],
)
def test_a_custom_queue_type_restricts_declarations(
    name: str, durable: bool, arguments: dict[str, int], error: str
) -> None:
    declare = QueueMethods.Declare(queue=name, durable=durable, arguments=LEDGER | arguments)
    MemoryNode().channel().fails(declare, 406, f"PRECONDITION_FAILED - {error}")


@pytest.mark.usefixtures("ledger")
def test_a_custom_queue_type_has_its_own_consumer_arguments() -> None:
    ch = MemoryNode().channel()
    ch.declare_queue("q", durable=True, arguments=LEDGER)
    ch.consume("q", arguments={"x-stream-offset": "first"})
    ch.fails(
        Basic.Consume(queue="q", arguments={"x-priority": 1}),
        406,
        "PRECONDITION_FAILED - invalid arg 'x-priority' for queue 'q' in vhost '/' of queue type "
        "rabbit_ledger_queue",
    )


def test_policies_match_a_custom_queue_type_by_target_and_keys(ledger: LedgerType) -> None:
    assert Policy("p", "", "streams", 0, {"max-length": 1}).matches_queue("q", ledger)
    assert not Policy("p", "", "quorum_queues", 0, {"max-length": 1}).matches_queue("q", ledger)
    assert not Policy("p", "", "queues", 0, {"message-ttl": 1}).matches_queue("q", ledger)


@pytest.mark.usefixtures("ledger")
def test_change_queue_converts_only_between_convertible_types() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.declare_queue("l", durable=True, arguments=LEDGER)
    broker = node.broker
    change_queue(broker, "/", "q", {"x-queue-type": "quorum"})
    assert node.queue("q").type is QUORUM_TYPE
    change_queue(broker, "/", "l", {"x-max-length": 1})
    for name, wanted in (("q", "ledger"), ("l", "quorum")):
        with pytest.raises(ManagementError, match=f"cannot change from .* to {wanted}"):
            change_queue(broker, "/", name, {"x-queue-type": wanted})


def test_a_type_name_can_be_registered_only_once() -> None:
    with pytest.raises(ValueError, match="'quorum' is already registered"):
        register(QUORUM_TYPE)


def test_the_default_type_is_classic() -> None:
    assert type_of({}) is CLASSIC_TYPE
