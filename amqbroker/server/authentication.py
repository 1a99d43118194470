"""Runs the slow step of a login, a password hash or a backend request, outside the core.

auth/backends.py describes all steps of a login.
"""

from __future__ import annotations

import logging

import anyio
import anyio.to_thread

from amqbroker.auth.backends import Authenticators
from amqbroker.auth.logins import PasswordCheck
from amqbroker.auth.passwords import verify
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.users import User

logger = logging.getLogger("amqbroker")


async def run_check(check: PasswordCheck, limiter: anyio.CapacityLimiter | None) -> bool:
    """Return whether the password is accepted. `limiter` bounds the number of hashing threads.

    A refused login always costs one hash, whichever backend is used, so that timing does not reveal
    which names belong to internal users.
    """
    if check.request is not None:
        try:
            check.user = await check.request()
        except Exception as error:
            # A failing backend must not stop the node. Log only the exception's type, because its
            # text may contain the password.
            logger.error(
                "authentication back end '%s' raised %s", check.source, type(error).__name__
            )
        if check.user is not None:
            return True
    return await anyio.to_thread.run_sync(
        verify, check.stored_hash, check.password, limiter=limiter
    )


async def authenticate(
    authenticators: Authenticators,
    credentials: Credentials,
    limiter: anyio.CapacityLimiter | None = None,
) -> User | None:
    """Run all steps of a login and return the user, or None if the login is refused."""
    user = authenticators.cached_user(credentials)
    if user is not None:
        return user
    check = authenticators.create_check(credentials)
    if not await run_check(check, limiter):
        return None
    return authenticators.complete(credentials, check)
