"""Runs the slow steps of access control outside the core: password hashes and back end requests.

auth/backends.py describes all steps of a login, and auth/decisions.py the permission checks that
need a request.
"""

import logging
from collections.abc import Awaitable, Callable
from typing import Final

import anyio
import anyio.to_thread

from amqbroker.auth.backends import Authenticators
from amqbroker.auth.decisions import AuthorizationPending, Decision
from amqbroker.auth.logins import PasswordCheck
from amqbroker.auth.passwords import verify
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.users import INTERNAL, User
from amqbroker.management.errors import (
    REFUSED,
    ManagementError,
    retryable_refusal,
)

# Bounds the requests that one command or HTTP request can send to the authorization service.
DECISIONS_PER_OPERATION_MAX: Final = 10_000
SERVICE_FAILED: Final = "the authorization service failed"


logger = logging.getLogger("amqbroker")


async def run_check(check: PasswordCheck, limiter: anyio.CapacityLimiter | None) -> bool:
    """Return whether the password is accepted. `limiter` bounds the number of hashing threads."""
    if check.request is None:
        return check.is_verified or await anyio.to_thread.run_sync(
            verify, check.stored_hash, check.password, limiter=limiter
        )
    try:
        check.user = await check.request()
    except Exception as error:
        # A failing backend must not stop the node. Log only the exception's type, because its text
        # may contain the password.
        logger.error("authentication back end '%s' raised %s", check.source, type(error).__name__)
    return check.user is not None


async def authenticate(
    authenticators: Authenticators,
    credentials: Credentials,
    limiter: anyio.CapacityLimiter | None = None,
) -> User | None:
    """Run all steps of a login and return the user, or None if the login is refused.

    A refused login always costs one hash, whichever backend is used, so that timing does not reveal
    which names belong to internal users.
    """
    user = authenticators.cached_user(credentials)
    if user is not None:
        return user
    check = authenticators.create_check(credentials)
    if check.request is None and limiter is not None:
        async with limiter:
            authenticators.consult_cache(credentials, check)
            # The default limiter could make this wait for unrelated threads.
            has_passed = await run_check(check, anyio.CapacityLimiter(1))
    else:
        has_passed = await run_check(check, limiter)
    if has_passed:
        user = authenticators.complete(credentials, check)
    elif check.request is not None:
        check.request = None
        await run_check(check, limiter)
    if user is None and check.source != INTERNAL:
        logger.warning("back end '%s' refused a login: %s", check.source, check.refusal)
    return user


async def wait_for_decision(decision: Decision) -> None:
    """Wait until a decision is no longer pending."""
    if decision.is_pending:
        decided = anyio.Event()
        decision.waiters.append(decided.set)
        await decided.wait()


async def repeat_until_authorized[T](operation: Callable[[], Awaitable[T]]) -> T:
    """Run an operation, and repeat it whenever it has had to wait for a permission check.

    All attempts should use the same `User` object, which holds the decisions received so far.
    Raises ManagementError if the authorization service fails.
    """
    for _ in range(DECISIONS_PER_OPERATION_MAX):
        try:
            return await operation()
        except AuthorizationPending as pending:
            decision = pending.decision
        await wait_for_decision(decision)
        if decision.has_failed:
            raise retryable_refusal(SERVICE_FAILED)
    raise ManagementError(REFUSED, "the request needs too many permission checks")
