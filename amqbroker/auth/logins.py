"""Fair scheduling of pending password checks.

The I/O layer runs only a few checks at a time. They are served round-robin by client address, and
within an address by user name and then by password. A flood of wrong passwords therefore slows down
logins from its own address but barely affects others, and clients with an outdated password do not
hold up those with the new one. An IPv6 /64 network counts as one address, because a single client
can use any address in it.

Each external back end has its own queue, so a slow service delays only the logins that need it.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from ipaddress import IPv6Address, ip_address
from typing import Final, final

from amqbroker.auth.users import INTERNAL, User

IPV6_PREFIX_BITS: Final = 64
# The maximum number of concurrent login requests of one external back end.
REQUESTS_MAX: Final = 64
# This many checks that need no hash may start in a turn, in addition to those that need a thread.
VERIFIED_CHECKS_MAX: Final = 64


@final
class PasswordCheck:
    """The slow step of a login, which the I/O layer runs.

    The check passes if `password` matches the stored hash. If the hash is None, the check fails.

    A back end that consults an external service supplies `request` instead of a hash. The I/O layer
    awaits `request()` on the event loop and assigns the result to `user`; a result of None refuses
    the login. The request must enforce its own timeout, because concurrent requests are limited.
    """

    def __init__(
        self,
        connection_id: int,
        stored: str | None,
        password: bytes,
        request: Callable[[], Awaitable[User | None]] | None = None,
    ) -> None:
        self.connection_id = connection_id
        self.stored_hash = stored
        self.password = password
        self.request = request
        self.user: User | None = None
        self.user_name = ""
        # Whether another login has verified the same password while this check was waiting.
        self.is_verified = False
        # The reason to log if the login is refused.
        self.refusal = "invalid credentials"
        # The name of the back end that created this check.
        self.source = INTERNAL


@final
class LoginQueue:
    """The queue of pending password checks, round-robin by address, user name and password."""

    def __init__(self) -> None:
        self._by_address: dict[str, dict[str, dict[bytes, deque[PasswordCheck]]]] = {}

    def add(self, host: str, user: str, check: PasswordCheck) -> None:
        """Enqueue a check for `user`, who connects from `host`."""
        users = self._by_address.setdefault(address_group(host), {})
        users.setdefault(user, {}).setdefault(check.password, deque()).append(check)

    def take(self) -> PasswordCheck | None:
        """Remove and return the next check, or None if the queue is empty."""
        for address in self._by_address:
            users = self._by_address.pop(address)
            check = _take_round_robin(users)
            if users:
                self._by_address[address] = users
            return check
        return None


@final
class PendingChecks:
    """The checks that have not started: a queue of hashes, and a queue of requests per back end."""

    def __init__(self) -> None:
        self._hashes = LoginQueue()
        self._requests: dict[str, LoginQueue] = {}
        # The number of running requests of each back end.
        self._running: dict[str, int] = {}
        self.count = 0

    def add(self, host: str, user: str, check: PasswordCheck) -> None:
        """Enqueue a check for `user`, who connects from `host`."""
        self.count += 1
        if check.request is None:
            self._hashes.add(host, user, check)
        else:
            self._requests.setdefault(check.source, LoginQueue()).add(host, user, check)

    def take_hash(self) -> PasswordCheck | None:
        """Remove and return the next check that needs a hash, if there is one."""
        check = self._hashes.take()
        if check is not None:
            self.count -= 1
        return check

    def take_request(self) -> PasswordCheck | None:
        """Remove and return a request that may start. The caller must call `request_finished`."""
        for source, queue in self._requests.items():
            running = self._running.get(source, 0)
            check = queue.take() if running < REQUESTS_MAX else None
            if check is not None:
                self._running[source] = running + 1
                self.count -= 1
                return check
        return None

    def request_finished(self, check: PasswordCheck) -> None:
        """Let the next request of this check's back end start."""
        self._running[check.source] -= 1


def _take_round_robin(users: dict[str, dict[bytes, deque[PasswordCheck]]]) -> PasswordCheck:
    user = next(iter(users))
    passwords = users.pop(user)
    checks = passwords.pop(next(iter(passwords)))
    check = checks.popleft()
    if checks:
        passwords[check.password] = checks
    if passwords:
        users[user] = passwords
    return check


def address_group(host: str) -> str:
    """Return the scheduling key of an address: the IPv4 address or the IPv6 /64 prefix."""
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return host
    if not isinstance(address, IPv6Address):
        return host
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return str(int(address) >> (128 - IPV6_PREFIX_BITS))
