"""Queues with the `at-least-once` strategy, for the tests of waiting dead letters."""

from pamqp.common import FieldTable

from tests.support.messages import PERSISTENT
from tests.support.peer import Channel

AT_LEAST_ONCE: FieldTable = {
    "x-queue-type": "quorum",
    "x-dead-letter-exchange": "dlx",
    "x-dead-letter-strategy": "at-least-once",
}
FULL: FieldTable = {"x-max-length": 0, "x-overflow": "reject-publish"}
ONE_AT_A_TIME: FieldTable = {"x-max-length": 1, "x-overflow": "reject-publish"}
BODIES = [b"1", b"2", b"3"]
TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


def reject(ch: Channel, bodies: list[bytes], queue: str = "q") -> None:
    """Publish persistent messages to an empty queue, and reject them."""
    ch.fill(queue, *bodies, properties=PERSISTENT)
    tags = [ch.must_get(queue).tag for _ in bodies]
    for tag in tags:
        ch.reject(tag, requeue=False)
    ch.sync()


def add_target(ch: Channel, name: str = "dead", arguments: FieldTable | None = None) -> None:
    """Declare a durable queue, and bind it to the fanout exchange `dlx`."""
    ch.declare_exchange("dlx", "fanout", durable=True)
    ch.declare_queue(name, durable=True, arguments=arguments)
    ch.bind(name, "dlx")
