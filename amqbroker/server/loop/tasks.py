"""Starts compiled coroutine functions as tasks.

Before version 4.14, anyio accepts only functions that return a native coroutine. Functions compiled
by mypyc do not, so this module wraps them in a native coroutine. It must itself stay interpreted.
"""

from collections.abc import Awaitable, Callable

from anyio.abc import TaskGroup


def start[*Arguments](
    tasks: TaskGroup,
    work: Callable[[*Arguments], Awaitable[None]],
    *arguments: *Arguments,
) -> None:
    """Run `work(*arguments)` as a task in the group."""
    tasks.start_soon(_run, work, *arguments)


async def _run[*Arguments](
    work: Callable[[*Arguments], Awaitable[None]], *arguments: *Arguments
) -> None:
    await work(*arguments)
