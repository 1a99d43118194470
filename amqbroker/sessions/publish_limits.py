"""Publishers wait while their user, or their virtual host, is over its limit of messages a second.

Their input is buffered meanwhile (read_ahead.py). Then they go on in turns: a connection that has
published is behind all that still wait.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker import log
from amqbroker.timers import TimerTarget

if TYPE_CHECKING:
    from amqbroker.auth.publish_limits import PublishLimit
    from amqbroker.auth.users import User
    from amqbroker.core.broker import Broker
    from amqbroker.core.vhost import VirtualHost
    from amqbroker.sessions.client import Client

# How often it is looked who may go on.
TURN_S: Final = 0.01


def may_publish(broker: Broker, user: User, vhost: VirtualHost, size: i64) -> bool:
    """Whether a message of this size may be published now. Then it counts."""
    now = broker.now
    if not user.publish_limit.is_due(now):
        _tell(broker, user.publish_limit, f"user '{user.name}'")
        return False
    if not vhost.publish_limit.is_due(now):
        _tell(broker, vhost.publish_limit, f"vhost '{vhost.name}'")
        return False
    user.publish_limit.count(size, now)
    vhost.publish_limit.count(size, now)
    return True


def _tell(broker: Broker, limit: PublishLimit, subject: str) -> None:
    """Say once that a limit holds somebody up."""
    if not limit.is_told:
        limit.is_told = True
        what = "has reached its limit of published messages: its publishers wait from time to time"
        broker.log(log.WARNING, f"{subject} {what}")


def must_wait(client: Client, size: i64) -> bool:
    """Whether a client must wait before it publishes a message of this size."""
    broker = client.broker
    assert client.vhost is not None, client.name
    if may_publish(broker, client.user, client.vhost, size):
        return False
    client.is_over_limit = True
    if not broker.over_limit:
        broker.timers.set(broker.now + TURN_S, Turns(broker), 0)
    broker.over_limit.append(client)
    return True


@final
class Turns(TimerTarget):
    """Lets those who wait go on, as soon as their limits allow it."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    def on_timer(self, kind: int, now: float) -> None:
        """Look at all who wait."""
        broker = self._broker
        looked_at = broker.over_limit.copy()
        waiting: list[Client] = []
        for client in looked_at:
            if _may_go_on(client, now):
                client.is_over_limit = False
                # It may have to wait again: then it is behind all others.
                client.held.go_on()
            else:
                waiting.append(client)
        broker.over_limit = waiting + broker.over_limit[len(looked_at) :]
        if broker.over_limit:
            broker.timers.set(now + TURN_S, self, kind)


def _may_go_on(client: Client, now: float) -> bool:
    vhost = client.vhost
    if vhost is None:
        # It has ended.
        return True
    return client.user.publish_limit.is_due(now) and vhost.publish_limit.is_due(now)
