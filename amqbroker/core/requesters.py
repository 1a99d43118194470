"""The rights of a user whose request is still running: a waiting `get`, a lease or a move.

Such a request has no connection that the broker could close. It therefore checks repeatedly that
its user still exists and has its permissions, and that the user's token has not expired.
"""

from typing import final

from amqbroker.auth.decisions import AuthorizationPending
from amqbroker.auth.permissions import EXCHANGE, QUEUE, READ, WRITE
from amqbroker.auth.users import INTERNAL, User
from amqbroker.core.broker import Broker
from amqbroker.errors import AmqpError


def login_refusal(broker: Broker, user: User, expires_at_ms: int) -> str:
    """Return why an earlier login of this user is no longer valid, or ""."""
    if 0 < expires_at_ms <= broker.wall_ms():
        return f"the token of user '{user.name}' has expired"
    if user.source == INTERNAL:
        # A new user with the same name is somebody else.
        return "" if broker.users.get(user.name) is user else f"user '{user.name}' was deleted"
    if broker.authenticators.internal_login_user(user.name) is not None:
        return f"an internal user named '{user.name}' was created"
    return ""


@final
class Requester:
    """A user who reads from a queue. With `publishes`, the user also writes to other queues.

    `expires_at_ms` is the wall-clock time at which the user's token expires, or 0.
    """

    def __init__(
        self,
        broker: Broker,
        user: User,
        expires_at_ms: int,
        vhost: str,
        queue: str,
        publishes: bool = False,
    ) -> None:
        self._broker = broker
        self._user = user
        self._qualified_name = user.qualified_name()
        self._expires_at_ms = expires_at_ms
        self._vhost = vhost
        self._queue = queue
        self._publishes = publishes

    def key(self) -> tuple[str, int, str, str]:
        """Return a value that is equal for the requests of the same login to the same queue."""
        return self._qualified_name, self._expires_at_ms, self._vhost, self._queue

    def refusal(self) -> str:
        """Return why the user's work must end, or "" if it may continue.

        The work continues while a decision of the HTTP back end is pending, as a consumer would.
        """
        refusal = login_refusal(self._broker, self._user, self._expires_at_ms)
        if refusal:
            return refusal
        # A new object, because a user of the HTTP back end keeps the decisions that it waited for.
        user = self._broker.authenticators.find_user(self._qualified_name)
        assert user is not None, self._user.name
        try:
            user.check(READ, QUEUE, self._queue, self._vhost)
            if self._publishes:
                user.check(WRITE, EXCHANGE, "", self._vhost)
            if not user.may_access_vhost(self._vhost):
                return f"access to vhost '{self._vhost}' refused for user '{user.name}'"
        except AmqpError as error:
            return error.explanation
        except AuthorizationPending:
            pass
        return ""
