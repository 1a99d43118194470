"""The log lines that explain why dead letters wait or skip a target. Each is logged once,
and at a bounded rate.

The counts of dropped dead letters are logged by queues/statistics/drops.py.
"""

from typing import TYPE_CHECKING, Final, final

from amqbroker.core.names import queue_resource
from amqbroker.queues.statistics.drops import LineBudget
from amqbroker.runtime import log

if TYPE_CHECKING:
    from amqbroker.queues.dead_letters.public import DeadLetter
    from amqbroker.queues.queue import Queue

# The maximum number of warnings that are remembered to avoid repeating them.
WARNINGS_MAX: Final = 1_000


@final
class DeadLetterWarnings:
    """The warnings that one node has logged about dead letters."""

    def __init__(self) -> None:
        self._logged: dict[str, bool] = {}
        self._budget = LineBudget()

    def target_refuses(self, queue: Queue, target: Queue) -> None:
        """Warn that a queue's dead letters wait for a target."""
        if self._is_due(queue, str(target.id)):
            queue.context.log(
                log.WARNING,
                f"dead letters of {_resource(queue)} are held, because {_resource(target)} is full "
                "or cannot be reached. Consume from that queue, raise its limit, or start the "
                "nodes of its replicas",
            )

    def too_large(self, queue: Queue, target: Queue, body_bytes: int) -> None:
        """Warn that a dead letter cannot fit its target."""
        if self._is_due(queue, f"large {target.id}"):
            queue.context.log(
                log.WARNING,
                f"dead letters of {_resource(queue)} are held, because {body_bytes} bytes are too "
                f"many even for the empty {_resource(target)}. Raise that queue's limit",
            )

    def no_route(self, queue: Queue, keys: list[str]) -> None:
        """Warn that a queue's dead letters wait for a route."""
        if self._is_due(queue, "unroutable"):
            queue.context.log(
                log.WARNING,
                f"dead letters of {_resource(queue)} are held, because exchange "
                f"'{queue.rules.dead_letter_exchange}' routes them to no queue (routing key: "
                f"'{', '.join(keys)}'). Declare and bind their target",
            )

    def cycle(self, queue: Queue, letter: DeadLetter, target: Queue) -> None:
        """Warn that a target gets no copy of a dead letter that has died there before."""
        path = ", ".join([target.name, *letter.deaths.queues()])
        if self._is_due(queue, f"cycle {path}"):
            queue.context.log(
                log.WARNING,
                f"dead letters of {_resource(queue)} are not sent to queue '{target.name}', "
                f"because they would form a cycle and no consumer rejected them (most recent "
                f"first: {path}). Change the dead-letter exchange of one of these queues. If "
                "clients republish messages with their x-death header, set "
                "dead_letters.published_history to ignored",
            )

    def _is_due(self, queue: Queue, subject: str) -> bool:
        key = f"{queue.id} {subject}"
        if key in self._logged or not self._budget.try_spend(queue.context.now):
            return False
        if len(self._logged) >= WARNINGS_MAX:
            self._logged = {}
        self._logged[key] = True
        return True


def _resource(queue: Queue) -> str:
    assert queue.vhost is not None, queue.name
    return queue_resource(queue.name, queue.vhost.name)
