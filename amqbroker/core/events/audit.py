"""The events of the event log, and the rules that keep temporary queues out of it.

The I/O layer adds the time and the node, and stores the events (history/event_log.py).
"""

from typing import TYPE_CHECKING, Final, final

from amqbroker.queues.frameworks import GENERATED_NAME
from amqbroker.queues.rules.effective import NO_LIMIT

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue

# The user tags that an event can require of its readers.
MANAGEMENT: Final = "management"
POLICYMAKER: Final = "policymaker"
MONITORING: Final = "monitoring"

DELETE_QUEUE: Final = "delete_queue"
PURGE_QUEUE: Final = "purge_queue"
LEADER_CHANGED: Final = "leader_changed"


@final
class Actor:
    """Who caused an event. `via` is the interface: amqp, ctl, http, ui, signal or broker."""

    def __init__(self, via: str, user: str = "", address: str = "") -> None:
        self.via = via
        self.user = user
        self.address = address


BROKER: Final = Actor("broker")


@final
class Event:
    """One entry of the event log.

    Only users with `tag` who may view `vhost` see the event. `name` is the object that was acted
    on, and the event appears in the timelines of `queues`. Routine events are stored separately, so
    that they cannot evict the others.
    """

    def __init__(
        self,
        action: str,
        actor: Actor,
        tag: str,
        details: dict[str, object],
        *,
        vhost: str = "",
        name: str = "",
        queues: list[str] | None = None,
        is_routine: bool = False,
    ) -> None:
        self.action = action
        self.actor = actor
        self.tag = tag
        self.details = details
        self.vhost = vhost
        self.name = name
        self.queues: list[str] = [] if queues is None else queues
        self.is_routine = is_routine


def node_event(action: str, details: dict[str, object]) -> Event:
    """Return an event that concerns the whole node, such as an alarm."""
    return Event(action, BROKER, MONITORING, details)


def queue_event(
    action: str, actor: Actor, vhost: str, name: str, details: dict[str, object], is_routine: bool
) -> Event:
    """Return an event that concerns one queue."""
    return Event(
        action,
        actor,
        MANAGEMENT,
        details,
        vhost=vhost,
        name=name,
        queues=[name],
        is_routine=is_routine,
    )


def is_permanent(queue: Queue) -> bool:
    """Return whether a queue is meant to exist until somebody deletes it."""
    return queue.durable and not queue.auto_delete and queue.rules.expires_ms == NO_LIMIT


def is_removal_notable(queue: Queue, actor: Actor, messages: int) -> bool:
    """Return whether the deletion or purge of a queue belongs in the event log.

    The end of a temporary queue is notable only if durable data is discarded.
    """
    if queue.durable and messages > 0:
        return True
    is_private = queue.owner != 0 or queue.auto_delete or queue.name.startswith("amq.gen-")
    return actor is not BROKER and not is_private


def is_removal_routine(queue: Queue, actor: Actor, messages: int) -> bool:
    """Return whether a notable deletion or purge is an ordinary part of the queue's life."""
    if messages > 0 and queue.owner == 0 and GENERATED_NAME.search(queue.name) is None:
        return False
    return actor is BROKER or not is_permanent(queue)
