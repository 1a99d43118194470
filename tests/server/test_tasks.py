"""Starting tasks from functions that, like compiled ones, return no native coroutine."""

from __future__ import annotations

from collections.abc import Generator

import anyio
import anyio.lowlevel

from amqbroker.server.tasks import start


class Compiled:
    """What a call of a compiled `async def` returns, as far as `await` sees it."""

    def __init__(self, done: list[str], name: str) -> None:
        self._done = done
        self._name = name

    def __await__(self) -> Generator[object, None, None]:
        yield from anyio.lowlevel.checkpoint().__await__()
        self._done.append(self._name)


def test_a_task_of_a_compiled_function() -> None:
    done: list[str] = []

    async def run() -> None:
        async with anyio.create_task_group() as tasks:
            start(tasks, Compiled, done, "first")
            start(tasks, Compiled, done, "second")

    anyio.run(run)
    assert done == ["first", "second"]
