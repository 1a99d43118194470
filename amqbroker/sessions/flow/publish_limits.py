"""Throttles publishers whose user or virtual host is over its publish rate limit.

Their input is buffered in the meantime (read_ahead.py). Throttled connections resume in round-robin
order: one that has just published moves to the back of the list.
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.runtime import log
from amqbroker.runtime.timers import TimerTarget
from amqbroker.sessions.registry import registry_of

if TYPE_CHECKING:
    from amqbroker.auth.publish_limits import PublishLimit
    from amqbroker.auth.users import User
    from amqbroker.core.broker import Broker
    from amqbroker.core.vhost import VirtualHost
    from amqbroker.sessions.client import Client

# The interval at which throttled publishers are checked.
CHECK_INTERVAL_S: Final = 0.01


def may_publish(broker: Broker, user: User, vhost: VirtualHost, size: i64) -> bool:
    """Return whether the publish rate limits allow a message of `size` bytes now.

    If they do, the message is charged against the limits of both the user and the virtual host.
    """
    now = broker.now
    if not user.publish_limit.has_allowance(now):
        _warn_once(broker, user.publish_limit, f"user '{user.name}'")
        return False
    if not vhost.publish_limit.has_allowance(now):
        _warn_once(broker, vhost.publish_limit, f"vhost '{vhost.name}'")
        return False
    user.publish_limit.count(size, now)
    vhost.publish_limit.count(size, now)
    return True


def _warn_once(broker: Broker, limit: PublishLimit, subject: str) -> None:
    """Log a warning the first time a limit throttles a publisher."""
    if not limit.throttling_logged:
        limit.throttling_logged = True
        text = f"{subject} has reached its publish rate limit: publishers are being throttled"
        broker.log(log.WARNING, text)


def throttle_if_needed(client: Client, size: i64) -> bool:
    """Throttle the client and return True if it is over a publish rate limit.

    Otherwise, charge the message against the limits and return False.
    """
    broker = client.broker
    assert client.vhost is not None, client.name
    if may_publish(broker, client.user, client.vhost, size):
        return False
    client.is_throttled = True
    if not client.registry.throttled_clients:
        broker.timers.set(broker.now + CHECK_INTERVAL_S, ThrottleTimer(broker), 0)
    client.registry.throttled_clients.append(client)
    return True


@final
class ThrottleTimer(TimerTarget):
    """A timer that resumes throttled publishers as their limits allow."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Resume the publishers that are below their limits again."""
        broker = self._broker
        registry = registry_of(broker)
        throttled = registry.throttled_clients.copy()
        waiting: list[Client] = []
        for client in throttled:
            if _can_resume(client, now):
                client.is_throttled = False
                # If the client is throttled again, it is appended to `throttled_clients`.
                client.pending_commands.start()
            else:
                waiting.append(client)
        registry.throttled_clients = waiting + registry.throttled_clients[len(throttled) :]
        if registry.throttled_clients:
            broker.timers.set(now + CHECK_INTERVAL_S, self, kind)


def _can_resume(client: Client, now: float) -> bool:
    vhost = client.vhost
    if vhost is None:
        # The connection has closed.
        return True
    return client.user.publish_limit.has_allowance(now) and vhost.publish_limit.has_allowance(now)
