"""Repeats request handlers whose permission checks must wait for the HTTP back end.

A handler must make all its permission checks before it changes anything (auth/decisions.py).
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from amqbroker.api.api import Api, to_api_error
from amqbroker.api.http import Request
from amqbroker.auth.decisions import AuthorizationPending
from amqbroker.management.errors import ManagementError
from amqbroker.server.auth.checks import repeat_until_authorized


async def run_authorized[T](api: Api, request: Request, step: Callable[[], Awaitable[T]]) -> T:
    """Run a step of a request until no permission check is pending. Raises 503 if one fails."""

    async def attempt() -> T:
        try:
            return await step()
        except AuthorizationPending:
            if "vhost" not in request.path_params:
                _check_all_vhosts(api, request)
            raise

    try:
        return await repeat_until_authorized(attempt)
    except ManagementError as error:
        raise to_api_error(error) from None


async def check_authorized(
    api: Api, request: Request, check: Callable[[Api, Request], None]
) -> None:
    """Like `run_authorized`, for a step that only checks permissions."""
    try:
        check(api, request)
    except AuthorizationPending:

        async def step() -> None:
            check(api, request)

        await run_authorized(api, request, step)


def _check_all_vhosts(api: Api, request: Request) -> None:
    """Start the checks of all virtual hosts, which a listing would otherwise await one by one."""
    for vhost in api.broker.vhosts:
        with suppress(AuthorizationPending):
            request.user.may_access_vhost(vhost)
